"""The parts of a node that need no other: its clock, counters and health, and small rules for the parts above."""
