"""Placement: the cluster decides which nodes have the replicas of each group, and moves them there."""
