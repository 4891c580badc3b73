"""Ostraka's Keyspaces service, and the default keyspace. `services.sharding` has the other kind."""
