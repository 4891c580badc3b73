# Violated: in 8 virtual seconds without faults, not all nodes are ready
#
# A data node missed the notice that its link was up. After the faults, the simulator must tell both ends again.
seed: 930251
engine: multipaxos
workload: mix
data_nodes: 3
