"""The changes of a sharded keyspace, on their way from its groups to the watches of a node."""
