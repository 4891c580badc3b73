"""Retention: the choice of the scheduled backups that stay, and the deletion of the others."""
