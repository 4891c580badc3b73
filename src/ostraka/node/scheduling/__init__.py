"""The sharing of a node among its callers: their accounts, and the scheduler of their work."""
