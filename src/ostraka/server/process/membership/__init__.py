"""Membership at start-up: a process gets its identity, and founds a cluster, joins one, or replaces a member."""
