"""A solution of the lesson "Write Raft yourself". Try it yourself first: docs/start/write_raft.md.

ostraka lab raft --grade raft_solution.py

Sections are those of Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm (Extended Version)".
"""

from typing import Any

from ostraka.labs.raft import Entry, Message, RaftMember, make_engine

MAX_ENTRIES = 16  # The maximum number of entries in one message.


class RequestVote(Message, frozen=True):
    term: int
    last_log_index: int
    last_log_term: int


class RequestVoteReply(Message, frozen=True):
    term: int
    vote_granted: bool


class AppendEntries(Message, frozen=True):
    term: int
    prev_log_index: int
    prev_log_term: int
    entries: list[Entry]
    leader_commit: int
    read_round: int  # The number of reads that the leader has got so far.


class AppendEntriesReply(Message, frozen=True):
    term: int
    success: bool
    match_index: int  # The logs are equal up to here. After a refusal: they may be equal up to here.
    read_round: int  # That of the request, or 0 if the request is from an earlier term.


class Raft(RaftMember):
    def on_start(self) -> None:
        self.majority = (len(self.peers) + 1) // 2 + 1

    @property
    def last_index(self) -> int:
        return len(self.log) - 1

    def on_message(self, sender: int, message: Any) -> None:
        """A higher term makes each member a follower. A reply from an earlier term says nothing. (§5.1)"""
        if message.term > self.current_term:
            self.current_term = message.term
            self.voted_for = None
            self.role = "follower"
            self.leader_id = None
            self.save()
        is_current = message.term == self.current_term
        match message:
            case RequestVote():
                self.on_request_vote(sender, message)
            case RequestVoteReply() if is_current and self.role == "candidate":
                self.on_request_vote_reply(sender, message)
            case AppendEntries():
                self.on_append_entries(sender, message)
            case AppendEntriesReply() if is_current and self.role == "leader":
                self.on_append_entries_reply(sender, message)

    # Elections.

    def on_election_timeout(self) -> None:
        self.current_term += 1
        self.voted_for = self.id
        self.save()
        self.role = "candidate"
        self.leader_id = None
        self.votes = {self.id}
        for peer in self.peers:
            self.send(peer, RequestVote(self.current_term, self.last_index, self.log[-1].term))

    def on_request_vote(self, sender: int, request: RequestVote) -> None:
        """Vote once in a term, and only for a log that is at least as up to date as this one. (§5.2, §5.4.1)"""
        is_free = request.term == self.current_term and self.voted_for in (None, sender)
        is_up_to_date = (request.last_log_term, request.last_log_index) >= (self.log[-1].term, self.last_index)
        granted = is_free and is_up_to_date
        if granted:
            self.voted_for = sender
            self.save()
            self.reset_election_timer()
        self.send(sender, RequestVoteReply(self.current_term, granted))

    def on_request_vote_reply(self, sender: int, reply: RequestVoteReply) -> None:
        if reply.vote_granted:
            self.votes.add(sender)
        if len(self.votes) >= self.majority:
            self.become_leader()

    def become_leader(self) -> None:
        self.role = "leader"
        self.next_index = dict.fromkeys(self.peers, self.last_index + 1)
        self.match_index = dict.fromkeys(self.peers, 0)
        self.read_round = 0
        self.confirmed_round = dict.fromkeys(self.peers, 0)
        self.reads: list[tuple[int, Any]] = []
        self.append(None)  # Once this no-op is committed, the leader knows all earlier commits. (§8)

    # The log.

    def on_command(self, command: bytes) -> None:
        self.append(command)

    def append(self, command: bytes | None) -> None:
        self.log.append(Entry(self.current_term, command))
        self.save()
        self.on_heartbeat()

    def on_heartbeat(self) -> None:
        for peer in self.peers:
            self.replicate(peer)

    def replicate(self, peer: int) -> None:
        prev = self.next_index[peer] - 1
        entries = self.log[prev + 1 : prev + 1 + MAX_ENTRIES]
        term, commit = self.current_term, self.commit_index
        self.send(peer, AppendEntries(term, prev, self.log[prev].term, entries, commit, self.read_round))

    def on_append_entries(self, sender: int, request: AppendEntries) -> None:
        if request.term < self.current_term:
            self.send(sender, AppendEntriesReply(self.current_term, False, self.last_index, 0))
            return
        self.role = "follower"
        self.leader_id = sender
        self.reset_election_timer()

        prev = request.prev_log_index
        if prev > self.last_index or self.log[prev].term != request.prev_log_term:
            guess = min(prev - 1, self.last_index)
            self.send(sender, AppendEntriesReply(self.current_term, False, guess, request.read_round))
            return
        for index, entry in enumerate(request.entries, prev + 1):
            # Only a conflict removes entries. A late message must not shorten the log. (§5.3)
            if index > self.last_index or self.log[index].term != entry.term:
                self.log[index:] = [entry]
        self.save()
        match = prev + len(request.entries)
        self.commit_index = max(self.commit_index, min(request.leader_commit, match))
        self.send(sender, AppendEntriesReply(self.current_term, True, match, request.read_round))

    def on_append_entries_reply(self, sender: int, reply: AppendEntriesReply) -> None:
        before = self.next_index[sender]
        if reply.success:
            self.match_index[sender] = max(self.match_index[sender], reply.match_index)
            self.next_index[sender] = self.match_index[sender] + 1
            self.advance_commit_index()
        else:
            self.next_index[sender] = max(self.match_index[sender] + 1, min(before, reply.match_index + 1))
        if before != self.next_index[sender] <= self.last_index:
            self.replicate(sender)
        self.confirmed_round[sender] = max(self.confirmed_round[sender], reply.read_round)
        self.answer_reads()

    def reached_by_majority(self, own: int, of_peers: dict[int, int]) -> int:
        return sorted([own, *of_peers.values()], reverse=True)[self.majority - 1]

    def advance_commit_index(self) -> None:
        """Count the copies only of an entry of this term. It commits the earlier ones, too. (§5.4.2, Figure 8)"""
        index = self.reached_by_majority(self.last_index, self.match_index)
        if index > self.commit_index and self.log[index].term == self.current_term:
            self.commit_index = index

    # Reads.

    def on_read(self, read: Any) -> None:
        self.read_round += 1
        self.reads.append((self.read_round, read))
        self.on_heartbeat()

    def answer_reads(self) -> None:
        """Answer a read when a majority has replied to a message that was sent after the read arrived. (§8)"""
        if self.log[self.commit_index].term != self.current_term:
            return
        confirmed = self.reached_by_majority(self.read_round, self.confirmed_round)
        while self.reads and self.reads[0][0] <= confirmed:
            self.answer_read(self.reads.pop(0)[1])


ENGINE = make_engine(Raft, RequestVote | RequestVoteReply | AppendEntries | AppendEntriesReply)
