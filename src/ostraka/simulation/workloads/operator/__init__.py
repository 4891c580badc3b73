"""The workload `operator`: copies, restores, clones and moves of nodes, between the calls of a client."""
