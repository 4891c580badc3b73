"""The format of etcd's backups: a bbolt database, followed by the SHA-256 of its bytes."""
