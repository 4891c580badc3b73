"""The index of a large table's keys, in memory."""
