# n4 is made a voter by an entry that it has not received yet. The next leader needs n4's vote, and n4 votes: the
# candidate's configuration decides who the voters are, not n4's own. (§6; thesis §4.2.2)
nodes 3
spare 1
hide saves discards losses commits Append Appended PreVoteRequest

elect 1
change 1 1 2 3 learning 4
heartbeat 1

lose Append to 4
change 1 1 2 3 4
heartbeat 1
members 1 2 3 4
---
n1 wants members 1 2 3 4: done
n1: members 1 2 3 4
n2: members 1 2 3 4
n3: members 1 2 3 4
n4: members 1 2 3 learning 4

# n3 crashes for good, n1 for a while. Three of four votes are needed: n1, n2, n4.
crash 3
crash 1
hide PreVoteResponse roles
advance 2500
show PreVoteResponse roles
start 1
free
campaign 1
members 4
role 1
---
n3 crashes
n1 crashes
n1 follower → pre-candidate, term 1
n2 → n1 PreVoteResponse(term=2, granted=True)
n4 → n1 PreVoteResponse(term=2, granted=True)
n1 pre-candidate → candidate, term 2
n1 → n2 RequestVote(term=2, last=1.3)
n2 pre-candidate → follower, term 2
n1 → n4 RequestVote(term=2, last=1.3)
n4 follower, term 2
n2 → n1 Vote(term=2, granted=True)
n4 → n1 Vote(term=2, granted=True)
n1 candidate → leader, term 2
n4: members 1 2 3 4
n1: leader, term 2
