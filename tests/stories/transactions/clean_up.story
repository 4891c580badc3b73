# The coordinator crashes when the ledger has committed the transfer. The clean-up runs on n3, and later on n2. Their
# replicas of G2 are late, so they find only the lock in G1.
put alice 100
put bob 50

lag 2 G2
lag 3 G2
crash 1 after 1 CommitBatch
transfer 30 alice bob at 1
tidy 3
locks
---
G1: LockBatch(T3, read alice, write alice = 70) → BatchLocked
G2: LockBatch(T3, read bob, write bob = 80) → BatchLocked
ledger: CommitBatch(T3) → committed at 4
n1 crashes
the client hears: the node has crashed
… 1.0 s later
G1: Resolve(T3 committed at 4) → Done
ledger: Sweep → Swept
G1: no locks
G2: locks of T3

# More than a minute later, G2 refuses to forget the transaction, since it still has its lock. So the ledger keeps the
# outcome.
wait 61
tidy 2
read alice bob at 1
---
ledger: Sweep → Swept
G1: Floor → Done
G2: Floor → StillPrepared
ledger: Floor → Done
ledger: Floored → Done
ledger: Floored → Done
the client hears: alice = 70, bob = 80 at 4
