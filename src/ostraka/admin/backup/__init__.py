"""Saves, chooses, verifies and restores backups of a whole cluster. `backup.whole` has their format."""
