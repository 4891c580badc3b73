"""Sharded keyspaces on one node: their replicas, and the execution of the steps that `ostraka.sharding` yields."""
