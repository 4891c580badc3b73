"""Snapshots of a group's state, and their transfer between nodes."""
