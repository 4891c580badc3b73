"""A member's part in backups: their schedule, their pruning, their process, and the restore of a lost cluster."""
