"""Sharded keyspaces and buckets on one node."""
