"""The keyspaces that a node serves: their interface, and the default one. `server.sharding` has the other kind."""
