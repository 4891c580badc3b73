# n3's replica of G1 is late: it has the lock of a put, but not the new version.
put alice 100
lag 3 G1
put alice 70

# More than a minute later, the groups and the ledger forget the transaction.
tidy 1
wait 61
tidy 1
---
ledger: Sweep → Swept
ledger: Sweep → Swept
G1: Floor → Done
G2: Floor → Done
ledger: Floor → Done
ledger: Floored → Done
ledger: Floored → Done
ledger: Floored → Done

# n3 must not take the forgotten transaction for an aborted one. It reads again when its replica has caught up.
read alice at 3
---
the client hears: alice = 70 at 3
