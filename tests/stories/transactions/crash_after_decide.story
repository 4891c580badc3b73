# The coordinator crashes when the ledger has committed the transfer. The client gets no answer.
put alice 100
put bob 50

crash 1 after 1 CommitBatch
transfer 30 alice bob at 1
locks
---
G1: LockBatch(T3, read alice, write alice = 70) → BatchLocked
G2: LockBatch(T3, read bob, write bob = 80) → BatchLocked
ledger: CommitBatch(T3) → committed at 4
n1 crashes
the client hears: the node has crashed
G1: locks of T3
G2: locks of T3

# The transfer is committed, so a reader sees its intents. The locks stay until a writer or the clean-up resolves them.
read alice bob at 2
locks
---
the client hears: alice = 70, bob = 80 at 4
G1: locks of T3
G2: locks of T3

# The client repeats its request. The keys have changed since it read them, but the ledger knows the request.
repeat at 2
read alice bob at 3
---
G1: LockBatch(T4, read alice, write alice = 70) → refused
G2: LockBatch(T4, read bob, write bob = 80) → refused
G1: Enqueue → Enqueued
G2: Enqueue → Enqueued
G1: Resolve(T3 committed at 4) → Done
G2: Resolve(T3 committed at 4) → Done
G1: Dequeue → Done
G2: Dequeue → Done
the client hears: committed at 4
the client hears: alice = 70, bob = 80 at 4
