# Violated: in 8 virtual seconds without faults, not all regular backups have begun
#
# The notice that a link was up came before the notice of its break, so a member sent no more reports on it.
seed: 962236
engine: multipaxos
workload: mix
