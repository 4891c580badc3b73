# A transfer over two groups. First both groups lock the keys, then the ledger decides. Now the client gets its answer,
# and the groups turn the writes into versions.
put alice 100
put bob 50

transfer 30 alice bob at 1
read alice bob at 2
---
G1: LockBatch(T3, read alice, write alice = 70) → BatchLocked
G2: LockBatch(T3, read bob, write bob = 80) → BatchLocked
ledger: CommitBatch(T3) → committed at 4
the client hears: committed at 4
G1: Resolve(T3 committed at 4) → Done
G2: Resolve(T3 committed at 4) → Done
the client hears: alice = 70, bob = 80 at 4
