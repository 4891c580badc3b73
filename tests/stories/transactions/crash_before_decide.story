# The coordinator crashes when both groups have prepared the transfer, and the ledger has not decided it.
put alice 100
put bob 50

crash 1 after 2 LockBatch
transfer 30 alice bob at 1
read alice bob at 2
locks
---
G1: LockBatch(T3, read alice, write alice = 70) → BatchLocked
G2: LockBatch(T3, read bob, write bob = 80) → BatchLocked
n1 crashes
the client hears: the node has crashed
the client hears: alice = 100, bob = 50 at 3
G1: locks of T3
G2: locks of T3

# Nobody needs these keys. The search for old locks finds them, and aborts the transfer.
tidy 3
locks
---
… 1.0 s later
ledger: Abort(T3) → aborted
ledger: Abort(T3) → aborted
G1: Resolve(T3 aborted) → Done
G2: Resolve(T3 aborted) → Done
ledger: Sweep → Swept
G1: no locks
G2: no locks

# The client repeats its request, which was not executed.
repeat at 2
read alice bob at 3
---
G1: LockBatch(T4, read alice, write alice = 70) → BatchLocked
G2: LockBatch(T4, read bob, write bob = 80) → BatchLocked
ledger: CommitBatch(T4) → committed at 4
the client hears: committed at 4
G1: Resolve(T4 committed at 4) → Done
G2: Resolve(T4 committed at 4) → Done
the client hears: alice = 70, bob = 80 at 4
