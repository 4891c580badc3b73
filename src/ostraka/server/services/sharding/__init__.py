"""etcd's calls on a sharded keyspace: `keyspace` implements the interface of `server.rpc.keyspaces` with the others."""
