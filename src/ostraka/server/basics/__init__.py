"""The parts of a server that need no other: configuration, logs, clock, resources, ids, and its records of events."""
