"""A member's part in backups: their schedule, their processes, and restores at its start."""
