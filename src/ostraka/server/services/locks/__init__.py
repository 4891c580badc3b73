"""etcd's Lock and Election services, and the queues of their callers."""
