"""The keyspaces that a node serves: their interface, and its two implementations."""
