"""The state machines of a sharded keyspace's groups: one ledger, and the data groups."""
