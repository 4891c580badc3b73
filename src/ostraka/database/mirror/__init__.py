"""The state machine of a mirror: a cluster that copies another one, with the same revisions."""
