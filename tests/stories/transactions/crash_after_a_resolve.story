# The coordinator crashes when one of two groups has the new version.
put alice 100
put bob 50

crash 1 after 1 Resolve
transfer 30 alice bob at 1
locks
---
G1: LockBatch(T3, read alice, write alice = 70) → BatchLocked
G2: LockBatch(T3, read bob, write bob = 80) → BatchLocked
ledger: CommitBatch(T3) → committed at 4
the client hears: committed at 4
G1: Resolve(T3 committed at 4) → Done
n1 crashes
G1: no locks
G2: locks of T3

# A writer that meets the other lock looks up the outcome in the ledger, and resolves it.
put bob 10
read alice bob at 3
locks
---
G2: LockBatch(T4, write bob = 10) → refused
G2: Enqueue → Enqueued
G2: Resolve(T3 committed at 4) → Done
G2: LockBatch(T5, write bob = 10) → BatchLocked
ledger: CommitBatch(T5) → committed at 5
the client hears: committed at 5
G2: Resolve(T5 committed at 5) → Done
G2: Dequeue → Done
the client hears: alice = 70, bob = 10 at 5
G1: no locks
G2: no locks
