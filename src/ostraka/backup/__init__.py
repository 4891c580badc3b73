"""Backups: their formats, and the work on them that needs neither a client nor a running member.

Formats:  `etcd_file` (one keyspace), `bucket_file` (one bucket), `chains` (increments), `complete` (a manifest).
Work:     `saving` (a table to a file), `keeping` (retention), `restoring` (a file to a table), `recovery` (survivors).

`admin.backup` saves and restores a running cluster as its client, and `server.backup` has a member's part.
"""
