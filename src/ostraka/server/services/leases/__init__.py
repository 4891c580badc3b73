"""etcd's Lease service."""
