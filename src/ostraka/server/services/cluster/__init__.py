"""etcd's Cluster and Maintenance services."""
