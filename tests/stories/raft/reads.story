# A read needs no log entry, but the leader must confirm that it still leads. (§8; thesis §6.4)
nodes 3
hide PreVoteRequest PreVoteResponse RequestVote Vote saves losses

elect 1
propose 1 a
heartbeat 1

# n1 starts a round. Acknowledgements of this round or a later one count.
read 1
---
n1 → n2 Append(term=1, prev=1.2, entries=[], commit=2, round=1)
n1 → n3 Append(term=1, prev=1.2, entries=[], commit=2, round=1)
n2 → n1 Appended(term=1, ok=True, match=2, round=1)
n1 read: sees a
n3 → n1 Appended(term=1, ok=True, match=2, round=1)

# A follower asks the leader for a read index, and answers once it has applied that index. Two of three nodes are still
# in the leader's term when the question arrives, so no other leader was elected before it was sent: no round is needed.
read 3
---
n3 → n1 ReadIndexRequest(term=1, number=1)
n1 → n3 ReadIndexResponse(term=1, number=1, index=2)
n3 read: sees a

# n1 is cut off. It can't confirm that it leads, and gives no answer.
only 1
read 1
---
(nothing)

# n2 leads, and n1 does not know it.
only 2 3
elect 2
propose 2 b
---
n2 follower → pre-candidate, term 1
n2 pre-candidate → candidate, term 2
n3 follower, term 2
n2 candidate → leader, term 2
n2 → n3 Append(term=2, prev=1.2, entries=[2.3 noop], commit=2, round=0)
n3 → n2 Appended(term=2, ok=True, match=3, round=0)
n2 commits 2.3 noop
n2 → n3 Append(term=2, prev=2.3, entries=[2.4 "b"], commit=3, round=0)
n3 commits 2.3 noop
n3 → n2 Appended(term=2, ok=True, match=4, round=0)
n2 commits 2.4 "b"
n2 b: committed at 4

# Once n1 hears of n2, it forwards the read to n2. The reader sees the value written in the meantime.
heal
heartbeat 2
---
n2 → n1 Append(term=2, prev=1.2, entries=[], commit=2, round=0)
n1 leader → follower, term 2
n2 → n3 Append(term=2, prev=2.4, entries=[], commit=4, round=0)
n3 commits 2.4 "b"
n1 → n2 Appended(term=2, ok=True, match=2, round=0)
n1 → n2 ReadIndexRequest(term=2, number=3)
n3 → n2 Appended(term=2, ok=True, match=4, round=0)
n2 → n1 Append(term=2, prev=1.2, entries=[2.3 noop, 2.4 "b"], commit=4, round=0)
n1 commits 2.3 noop
n1 commits 2.4 "b"
n2 → n1 ReadIndexResponse(term=2, number=3, index=4)
n1 read: sees a b
n1 → n2 Appended(term=2, ok=True, match=4, round=0)

read 1
---
n1 → n2 ReadIndexRequest(term=2, number=4)
n2 → n1 ReadIndexResponse(term=2, number=4, index=4)
n1 read: sees a b
