"""Reads that wait until the state of this node is recent enough."""
