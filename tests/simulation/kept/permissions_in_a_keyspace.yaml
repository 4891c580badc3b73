# Violated: a put returned "revision of auth store is old", but the reference model executed it
#
# A permission in a sharded keyspace raises the auth revision, too. The model of users must count it.
seed: 500007
workload: mix
