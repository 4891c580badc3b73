# n3 voted for n1, which leads term 1, but n3 doesn't hear it. n3 times out, and asks for pre-votes, still in the same
# term. n2, another candidate of that term, gets no second vote from n3. (§5.2; thesis §9.6)
nodes 3
hide PreVoteRequest PreVoteResponse saves commits discards losses

hold PreVoteRequest
campaign 1
campaign 2
hold RequestVote
deliver PreVoteRequest to 3
drop PreVoteRequest
---
n1 follower → pre-candidate, term 0
n2 follower → pre-candidate, term 0
n1 pre-candidate → candidate, term 1
n2 pre-candidate → candidate, term 1

hold Append
deliver RequestVote from 1 to 3
role 1
---
n1 → n3 RequestVote(term=1, last=0.0)
n3 follower, term 1
n3 → n1 Vote(term=1, granted=True)
n1 candidate → leader, term 1
n1: leader, term 1

campaign 3
drop PreVoteRequest
role 3
---
n3 follower → pre-candidate, term 1
n3: pre-candidate, term 1

deliver RequestVote from 2 to 3
role 1 2 3
---
n2 → n3 RequestVote(term=1, last=0.0)
n3 → n2 Vote(term=1, granted=False)
n1: leader, term 1
n2: candidate, term 1
n3: pre-candidate, term 1
