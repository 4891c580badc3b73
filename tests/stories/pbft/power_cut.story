# n4 is disconnected while n5 is removed. So it misses "a" to "g", and no member keeps all of them for it.
engine pbft
nodes 5
settings linger=0 checkpoint_every=2 tail=0 compact_every=1
hide Report discards PrePrepare Prepare Commit Forward saves ChangeRequest losses Checkpoint ViewChange NewView EntriesRequest snapshots roles

flush 1
flush 2
flush 3
crash 4
propose 1 a
propose 1 b
propose 1 c
propose 1 d
change 1 1 2 3 4
change 2 1 2 3 4
propose 1 e f
propose 1 g
---
n4 crashes
n3 commits 0.1 "a"
n1 commits 0.1 "a"
n1 a: committed at 1
n2 commits 0.1 "a"
n5 commits 0.1 "a"
n3 commits 0.2 "b"
n1 commits 0.2 "b"
n1 b: committed at 2
n2 commits 0.2 "b"
n5 commits 0.2 "b"
n1 compacts below 3
n2 compacts below 3
n3 compacts below 3
n3 commits 0.3 "c"
n1 commits 0.3 "c"
n1 c: committed at 3
n2 commits 0.3 "c"
n5 commits 0.3 "c"
n3 commits 0.4 "d"
n1 commits 0.4 "d"
n1 d: committed at 4
n2 commits 0.4 "d"
n5 commits 0.4 "d"
n1 compacts below 5
n2 compacts below 5
n3 compacts below 5
n3 commits 0.5 members 1 2 3 4
n1 commits 0.5 members 1 2 3 4
n2 commits 0.5 members 1 2 3 4
n5 commits 0.5 members 1 2 3 4
n1 wants members 1 2 3 4: done
n2 wants members 1 2 3 4: done
n2 commits 1000000000.6 "e f"
n1 commits 1000000000.6 "e f"
n1 e: committed at 6
n1 f: committed at 6
n3 commits 1000000000.6 "e f"
n3 compacts below 7
n1 compacts below 7
n2 compacts below 7
n2 commits 1000000000.7 "g"
n1 commits 1000000000.7 "g"
n1 g: committed at 7
n3 commits 1000000000.7 "g"

# All lose power, and n3 doesn't come back. Snapshots for others were held in memory, so no member has one for n4.
# Without n4's vote there would be no further checkpoint, and so no snapshot. So n4 trusts the certificate that names
# the present members, and votes.
show snapshots roles
crash 3
crash 5
restart 1
restart 2
restart 4
advance 500
---
n3 crashes
n5 crashes
n1 crashes
n1 starts
n2 crashes
n2 starts
n4 crashes
n4 starts
n1 → n4 SnapshotOffer()
n2 → n4 SnapshotOffer()
n1 → n4 SnapshotOffer()
n4 follower, term 1000000000
n2 → n4 SnapshotOffer()

# The primary goes on to the next checkpoint. Two members have signed that state, and at most one lies.
advance 2500
propose 1 h
state 1 2 4
---
n2 follower → candidate, term 1000000001
n4 follower → candidate, term 1000000001
n2 candidate → leader, term 1000000001
n1 candidate → follower, term 1000000001
n4 candidate → follower, term 1000000001
n1 → n4 EntriesResponse(entries=[1000000000.7 "g"])
n2 → n4 EntriesResponse(entries=[1000000000.7 "g"])
n2 commits 1000000001.8 noop
n2 holds snapshot 1000000001.8
n1 commits 1000000001.8 noop
n1 holds snapshot 1000000001.8
n1 → n4 SnapshotOffer(latest=Certified(meta=snapshot 1000000001.8, proof=Stable(index=8, digest=af2d)), held=8)
n4 pulls snapshot 1000000001.8
n4 installs snapshot 1000000001.8
n4 compacts below 7
n4 compacts below 9
n2 → n4 SnapshotOffer(latest=Certified(meta=snapshot 1000000001.8, proof=Stable(index=8, digest=af2d)), held=8)
n1 compacts below 9
n2 compacts below 9
n2 commits 1000000001.9 "h"
n1 commits 1000000001.9 "h"
n1 h: committed at 9
n4 commits 1000000001.9 "h"
n1: a b c d e f g h
n2: a b c d e f g h
n4: a b c d e f g h
