"""Saves, chooses, verifies and restores backups of a whole cluster. `backup.complete` has their format."""
