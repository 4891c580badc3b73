"""Joining at start-up: a process gets its identity, and bootstraps a cluster, joins one, or replaces a member."""
