"""The audit log: a line of JSON for each call that can change something, each login, and each denial."""
