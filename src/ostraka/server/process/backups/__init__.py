"""The processes and threads that save, list and prune a real member's scheduled backups."""
