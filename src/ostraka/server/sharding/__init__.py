"""etcd's calls on a sharded keyspace: `keyspace` implements the interface of `server.keyspaces` with the others."""
