# n4 hears nothing while "a" and "b" are decided without it.
engine pbft
nodes 4
settings linger=0
hide saves discards losses Prepare Commit Report EntriesRequest

only 1 2 3
propose 1 a
propose 1 b
---
n1 → n2 PrePrepare(view=0, entry=0.1 "a")
n1 → n3 PrePrepare(view=0, entry=0.1 "a")
n2 commits 0.1 "a"
n1 commits 0.1 "a"
n1 a: committed at 1
n3 commits 0.1 "a"
n1 → n2 PrePrepare(view=0, entry=0.2 "b")
n1 → n3 PrePrepare(view=0, entry=0.2 "b")
n2 commits 0.2 "b"
n1 commits 0.2 "b"
n1 b: committed at 2
n3 commits 0.2 "b"

# n4's reports tell its position. After two equal reports the others send it what it lacks: the primary sends proposals,
# and every member its votes. (TOCS §5.2, trap 23)
only 1 2 3 4
advance 300
---
n1 → n4 PrePrepare(view=0, entry=0.1 "a")
n1 → n4 PrePrepare(view=0, entry=0.2 "b")
n4 commits 0.1 "a"
n4 commits 0.2 "b"
