"""The work by which replicas converge: hints, anti-entropy, changes of the ring, and removal of tombstones."""
