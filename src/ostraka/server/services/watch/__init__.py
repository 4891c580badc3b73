"""etcd's Watch service."""
