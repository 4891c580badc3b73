# n1 leads, but its messages to the others are lost. Messages to n1 arrive. The others only answer messages, so n1 hears
# nothing from them, and steps down within an election timeout. n2 is elected although n1's votes are lost as well. n1
# hears n2, so it does not campaign. (Thesis §6.2, §9.6)
nodes 3
hide saves Append Appended

elect 1

lose from 1
advance 1300
role 1 2 3
---
n1 leader → follower, term 1
n2 follower → pre-candidate, term 1
n2 → n1 PreVoteRequest(term=2, last=1.1)
n2 → n3 PreVoteRequest(term=2, last=1.1)
n1 → n2 PreVoteResponse(term=2, granted=True) is lost
n3 → n2 PreVoteResponse(term=2, granted=True)
n2 pre-candidate → candidate, term 2
n2 → n1 RequestVote(term=2, last=1.1)
n1 follower, term 2
n2 → n3 RequestVote(term=2, last=1.1)
n3 follower, term 2
n1 → n2 Vote(term=2, granted=True) is lost
n3 → n2 Vote(term=2, granted=True)
n2 candidate → leader, term 2
n2 commits 1.1 noop
n2 commits 2.2 noop
n3 commits 1.1 noop
n3 commits 2.2 noop
n1 commits 2.2 noop
n1: follower, term 2
n2: leader, term 2
n3: follower, term 2

# n2 can't know n1's log, and works without it. n1 does not campaign.
advance 3000
role 1 2 3
log 1 2 3
---
n1: follower, term 2
n2: leader, term 2
n3: follower, term 2
n1: noop, noop
n2: noop, noop
n3: noop, noop

# The link works again.
free
show Append Appended
heartbeat 2
log 1 2 3
---
n2 → n1 Append(term=2, prev=1.1, entries=[], commit=1, round=0)
n2 → n3 Append(term=2, prev=2.2, entries=[], commit=2, round=0)
n1 → n2 Appended(term=2, ok=True, match=2, round=0)
n3 → n2 Appended(term=2, ok=True, match=2, round=0)
n1: noop, noop
n2: noop, noop
n3: noop, noop
