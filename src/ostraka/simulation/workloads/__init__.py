"""Workloads: simulated clients, their requests, and the checks of the replies."""
