# Violated: in 8 virtual seconds without faults, not all requests were answered
#
# A member's original disk returned after the faults, and its syncs still stalled.
seed: 950961
engine: multipaxos
workload: sharded
data_nodes: 3
