# Acknowledgements arrive out of order. matchIndex only grows: an earlier one that arrives late changes nothing. (Figure 2)
nodes 5
settings linger=0
hide PreVoteRequest PreVoteResponse RequestVote Vote saves losses

elect 1
heartbeat 1

only 1 2
hold Appended
propose 1 a
propose 1 b
propose 1 c
---
n1 → n2 Append(term=1, prev=1.1, entries=[1.2 "a"], commit=1, round=0)
n1 → n2 Append(term=1, prev=1.2, entries=[1.3 "b"], commit=1, round=0)
n1 → n2 Append(term=1, prev=1.3, entries=[1.4 "c"], commit=1, round=0)

deliver Appended last
deliver Appended
free
---
n2 → n1 Appended(term=1, ok=True, match=4, round=0)
n2 → n1 Appended(term=1, ok=True, match=2, round=0)
n2 → n1 Appended(term=1, ok=True, match=3, round=0)

# With n3, a majority holds c. Leader n1 must still know that n2 holds it.
only 1 3
heartbeat 1
---
n1 → n3 Append(term=1, prev=1.4, entries=[], commit=1, round=0)
n3 → n1 Appended(term=1, ok=False, match=4, round=0, conflict=0.2)
n1 → n3 Append(term=1, prev=1.1, entries=[1.2 "a", 1.3 "b", 1.4 "c"], commit=1, round=0)
n3 → n1 Appended(term=1, ok=True, match=4, round=0)
n1 commits 1.2 "a"
n1 commits 1.3 "b"
n1 commits 1.4 "c"
n1 a: committed at 2
n1 b: committed at 3
n1 c: committed at 4
