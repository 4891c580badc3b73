"""etcd's KV service and Ostraka's Transactions service, for both kinds of keyspace."""
