"""The state of the cluster itself: its members, alarms, sharded keyspaces and buckets."""
