"""Watches: each change reaches the watchers of its key, in order."""
