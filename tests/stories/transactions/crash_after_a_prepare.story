# The coordinator crashes when one of two groups has prepared the transfer.
put alice 100
put bob 50

crash 1 after 1 LockBatch
transfer 30 alice bob at 1
locks
---
G1: LockBatch(T3, read alice, write alice = 70) → BatchLocked
n1 crashes
the client hears: the node has crashed
G1: locks of T3
G2: no locks

# A reader does not wait for the lock: an undecided transaction can only commit later.
read alice bob at 2
---
the client hears: alice = 100, bob = 50 at 3

# The client repeats its request at another member. The new attempt waits a second for the lock, and then aborts its
# holder. The transfer is made once.
repeat at 2
read alice bob at 3
---
G1: LockBatch(T4, read alice, write alice = 70) → refused
G2: LockBatch(T4, read bob, write bob = 80) → BatchLocked
G1: Enqueue → Enqueued
G2: Enqueue → Enqueued
G2: Resolve(T4 aborted) → Done
… 0.3 s later
G1: Enqueue → Enqueued
G2: Enqueue → Enqueued
… 0.3 s later
G1: Enqueue → Enqueued
G2: Enqueue → Enqueued
… 0.3 s later
G1: Enqueue → Enqueued
G2: Enqueue → Enqueued
… 0.2 s later
ledger: Abort(T3) → aborted
G1: Resolve(T3 aborted) → Done
G1: Prepare(T5, read alice, write alice = 70) → Prepared
G2: Prepare(T5, read bob, write bob = 80) → Prepared
ledger: Decide(T5) → committed at 4
G1: Enqueue → Enqueued
G2: Enqueue → Enqueued
the client hears: committed at 4
G1: Resolve(T5 committed at 4) → Done
G2: Resolve(T5 committed at 4) → Done
G1: Dequeue → Done
G2: Dequeue → Done
the client hears: alice = 70, bob = 80 at 4
