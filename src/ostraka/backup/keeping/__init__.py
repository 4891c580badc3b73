"""Retention: the choice of the regular backups that stay, and the deletion of the others."""
