# n3 was cut off. It got no pre-votes, so its term did not rise, and its return deposes no leader. (Thesis §9.6, §4.2.3)
nodes 3
hide Append Appended commits

elect 1

# n3 times out, but no node answers it, neither now nor later.
only 1 2
advance 1350
---
n3 follower → pre-candidate, term 1
n3 → n1 PreVoteRequest(term=2, last=1.1) is lost
n3 → n2 PreVoteRequest(term=2, last=1.1) is lost

hide PreVoteRequest
advance 10000
role 1 3
---
n1: leader, term 1
n3: pre-candidate, term 1

show PreVoteRequest

# n3 is back, and asks the others before it hears the leader. They hear n1, and refuse.
heal
campaign 3
---
n3 → n1 PreVoteRequest(term=2, last=1.1)
n3 → n2 PreVoteRequest(term=2, last=1.1)
n1 → n3 PreVoteResponse(term=1, granted=False)
n3 discards, from n1: not a pre-vote for this campaign
n2 → n3 PreVoteResponse(term=1, granted=False)
n3 discards, from n2: not a pre-vote for this campaign

heartbeat 1
role 1 2 3
---
n3 pre-candidate → follower, term 1
n1: leader, term 1
n2: follower, term 1
n3: follower, term 1
