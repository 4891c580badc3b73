"""The export of a keyspace from a member's table. It runs in a process of its own."""
