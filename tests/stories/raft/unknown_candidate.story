# n4 became a voter while n3 was cut off. n3 does not know n4, but votes for it: n3's own configuration does not limit
# the candidates. Without that vote no leader could be elected here. (§6; thesis §4.1)
nodes 3
spare 1
hide saves discards losses commits Append Appended PreVoteRequest

elect 1
only 1 2 4
change 1 1 2 3 4
heartbeat 1
crash 1
members 2 3 4
---
n1 follower → pre-candidate, term 0
n2 → n1 PreVoteResponse(term=1, granted=True)
n1 pre-candidate → candidate, term 1
n3 → n1 PreVoteResponse(term=1, granted=True)
n1 → n2 RequestVote(term=1, last=0.0)
n2 follower, term 1
n1 → n3 RequestVote(term=1, last=0.0)
n3 follower, term 1
n2 → n1 Vote(term=1, granted=True)
n1 candidate → leader, term 1
n3 → n1 Vote(term=1, granted=True)
n4 follower, term 1
n1 wants members 1 2 3 4: done
n1 crashes
n2: members 1 2 3 4
n3: members 1 2 3
n4: members 1 2 3 4

# n1 has crashed. Three of four votes are needed: n2, n3, n4.
heal
advance 950
nearly_time_out 2
nearly_time_out 3
campaign 4
role 4
---
n4 follower → pre-candidate, term 1
n2 → n4 PreVoteResponse(term=2, granted=True)
n3 → n4 PreVoteResponse(term=2, granted=True)
n4 pre-candidate → candidate, term 2
n4 → n2 RequestVote(term=2, last=1.3)
n2 follower, term 2
n4 → n3 RequestVote(term=2, last=1.3)
n3 follower, term 2
n2 → n4 Vote(term=2, granted=True)
n3 → n4 Vote(term=2, granted=True)
n4 candidate → leader, term 2
n4: leader, term 2

heartbeat 4
members 3
---
n3: members 1 2 3 4
