"""The keyspaces that a node serves: their list, their interface and their readiness."""
