# Violated: in 8 virtual seconds without faults, not all removed nodes have ended
#
# A removed member kept its leaderships until the voters that should take them had left quarantine.
seed: 950293
workload: sharded-leases
data_nodes: 3
