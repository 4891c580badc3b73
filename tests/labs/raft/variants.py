"""Variants of the lesson's solution: usual mistakes, and other ways to write a correct Raft.

A mistake may be harmless in one correct Raft, and lose data in another. So the mutants are applied to two solutions.
"""

from pathlib import Path
from typing import NamedTuple

from ostraka.labs.raft.grader.grading import first_failure, load
from ostraka.labs.raft.grader.stages import STAGES

ROOT = Path(__file__).parents[3]
SOLUTION = ROOT / "examples/raft_solution.py"


def changed(changes):
    """The solution, with each key replaced by its value."""
    source = SOLUTION.read_text()
    for old, new in changes.items():
        assert old in source, old
        source = source.replace(old, new)
    return source


def engine_with(changes):
    return load(Path("variant.py"), changed(changes).encode())


SOLUTIONS = {
    "backs off by a hint": {},
    "backs off by one": {
        "min(before, reply.match_index + 1)": "before - 1",
        "prev + 1 + MAX_ENTRIES]": "prev + 1 + MAX_ENTRIES // 4]",
    },
}
"""The second one also sends few entries. After late refusals, its messages end far before a conflict."""


def failure_in(stage, engine, first_seed=0):
    """The text that explains the failure of a stage, or ""."""
    failed = first_failure(engine, STAGES[stage - 1], first_seed)
    return f"{failed.mistake.what} {failed.mistake.rule} ({failed.mistake.paper})" if failed else ""


class Mutant(NamedTuple):
    stage: int
    explanation: str  # A part of the grader's text that leads to the mistake.
    changes: dict[str, str]
    harmless_in: str = ""  # A solution in which this is no mistake.


UP_TO_DATE = "(request.last_log_term, request.last_log_index) >= (self.log[-1].term, self.last_index)"
CONFLICT = "if index > self.last_index or self.log[index].term != entry.term:"
OWN_TERM = " and self.log[index].term == self.current_term"
SAVED_ENTRIES = "        self.save()\n        match = prev + len(request.entries)\n"
CONFIRMED_ENTRIES = "AppendEntriesReply(self.current_term, True, match, request.read_round))\n"
SAVED_VOTE = "self.voted_for = sender\n            self.save()\n"
SENT_VOTE = "RequestVoteReply(self.current_term, granted))\n"
NO_OP = "self.append(None)"
KNOWS_COMMITS = "if self.log[self.commit_index].term != self.current_term:"
NEW_READ = "self.reads.append((self.read_round, read))"
FOLLOWER_COMMIT = "self.commit_index = max(self.commit_index, min(request.leader_commit, match))"
CONFIRMED = "True, match, request"
NEW_TERM = "        self.current_term += 1\n"
FIRST_VOTE = "self.votes = {self.id}"
PREVIOUS_CHECK = "if prev > self.last_index or self.log[prev].term != request.prev_log_term:"
BY_HINT = "backs off by a hint"  # Its first accepted message reaches the conflict, and so removes all stale entries.
PREVIOUS_DIFFERS = " or self.log[prev].term != request.prev_log_term"


def candidate_that(statement):
    """The changes for a candidate that runs this statement first at an election timeout."""
    return {NEW_TERM: f'        if self.role == "candidate":\n            {statement}\n{NEW_TERM}'}


MUTANTS = {
    "returns its vote": Mutant(
        1, "return value goes nowhere", {"self.send(sender, " + SENT_VOTE: "return (" + SENT_VOTE}
    ),
    "sets self.state": Mutant(
        1, "such as self.state", {"self.role": "self.state", "// 2 + 1\n": "// 2 + 1\n        self.state = None\n"}
    ),
    "counts in self.term": Mutant(
        1, "such as self.term", {"self.current_term": "self.term", "// 2 + 1\n": "// 2 + 1\n        self.term = 0\n"}
    ),
    "never retries an election": Mutant(1, "also at a candidate", candidate_that("return")),
    "gives up after three terms": Mutant(1, "also at a candidate", candidate_that("if self.current_term > 3: return")),
    "retries without requests": Mutant(1, "asks each peer", candidate_that("self.current_term += 1; return")),
    "retries in the same term": Mutant(
        1, "begins the next term each time", {NEW_TERM: '        self.current_term += self.role != "candidate"\n'}
    ),
    "keeps the votes of its last term": Mutant(
        1, "counts from zero", {FIRST_VOTE: 'self.votes = getattr(self, "votes", {self.id})'}
    ),
    "votes twice": Mutant(1, "at most one candidate in a term", {" and self.voted_for in (None, sender)": ""}),
    "misspells voted_for": Mutant(1, "voted_for has been", {"self.voted_for = sender": "self.votedfor = sender"}),
    "keeps its vote in a new term": Mutant(1, "can vote again", {"            self.voted_for = None\n": ""}),
    "counts a duplicated vote": Mutant(
        1, "arrive twice", {"self.votes = {self.id}": "self.votes = [self.id]", "votes.add(": "votes.append("}
    ),
    "counts an old vote": Mutant(
        1, "may be late", {'is_current and self.role == "candidate"': 'self.role == "candidate"'}
    ),
    "takes half for a majority": Mutant(
        1, "more than half", {"(len(self.peers) + 1) // 2 + 1": "len(self.peers) // 2 + 1"}
    ),
    "does not step down": Mutant(
        1, "becomes a follower", {'self.voted_for = None\n            self.role = "follower"': "self.voted_for = None"}
    ),
    "keeps its timer at a heartbeat": Mutant(
        1, "reset_election_timer", {"sender\n        self.reset_election_timer()": "sender"}
    ),
    "replies for ever": Mutant(1, "die down", {"if before != self.next_index[sender] <= self.last_index:": "if True:"}),
    "ignores the previous term": Mutant(2, "prev_log_term", {PREVIOUS_DIFFERS: ""}),
    "truncates without a conflict": Mutant(
        2,
        "only from the first conflict",
        {SAVED_ENTRIES: "        self.log[prev + 1 :] = request.entries\n" + SAVED_ENTRIES},
    ),
    "keeps a conflicting entry": Mutant(2, "conflict", {CONFLICT: "if index > self.last_index:"}),
    "appends entries twice": Mutant(
        2, "none twice", {CONFLICT: "if True:", "log[index:] = [entry]": "log.append(entry)"}
    ),
    "commits beyond the message": Mutant(
        2, "prev_log_index + len(entries)", {"min(request.leader_commit, match)": "request.leader_commit"}
    ),
    "commits up to its last index": Mutant(
        2, "A follower commits", {"leader_commit, match)": "leader_commit, self.last_index)"}, BY_HINT
    ),
    "confirms its last index": Mutant(2, "confirms no more", {CONFIRMED: "True, self.last_index, request"}, BY_HINT),
    "confirms its last index without a no-op": Mutant(
        2, "confirms no more", {CONFIRMED: "True, self.last_index, request", NO_OP: "pass", "= 16": "= 10**9"}
    ),
    "does not check a heartbeat": Mutant(
        2,
        "heartbeat without entries",
        {PREVIOUS_CHECK: f"if request.entries and ({PREVIOUS_CHECK[3:-1]}):", NO_OP: "pass"},
    ),
    "confirms any heartbeat": Mutant(
        2,
        "also in a heartbeat without entries",
        {
            PREVIOUS_CHECK: f"if request.entries and ({PREVIOUS_CHECK[3:-1]}):",
            FOLLOWER_COMMIT: f"if self.log[match:] and self.log[prev].term == request.prev_log_term: {FOLLOWER_COMMIT}",
            NO_OP: "pass",
        },
    ),
    "commits without a majority": Mutant(
        2,
        "when a majority has confirmed",
        {"self.reached_by_majority(self.last_index, self.match_index)": "self.last_index"},
    ),
    "never goes back in the log": Mutant(
        2, "lowers next_index", {"= max(self.match_index[sender] + 1,": "= max(before,"}
    ),
    "tells no follower of a commit": Mutant(2, "carries leader_commit", {FOLLOWER_COMMIT: "pass"}),
    "forgets its vote at a heartbeat": Mutant(
        2, "only a higher term clears it", {"self.leader_id = sender": "self.leader_id, self.voted_for = sender, None"}
    ),
    "counts an old confirmation": Mutant(
        2, "earlier term is ignored", {'is_current and self.role == "leader"': 'self.role == "leader"'}
    ),
    "keeps match_index from its last term": Mutant(
        2,
        "at 0 after each election",
        {
            "        self.match_index = dict.fromkeys(self.peers, 0)\n": "",
            "// 2 + 1\n": "// 2 + 1\n        self.match_index = dict.fromkeys(self.peers, 0)\n",
        },
    ),
    "votes for any log": Mutant(3, "§5.4.1", {UP_TO_DATE: "True"}),
    "votes for the longer log": Mutant(3, "§5.4.1", {UP_TO_DATE: "request.last_log_index >= self.last_index"}),
    "votes by the last term alone": Mutant(3, "§5.4.1", {UP_TO_DATE: "request.last_log_term >= self.log[-1].term"}),
    "wants a later and longer log": Mutant(
        3, "§5.4.1", {UP_TO_DATE: UP_TO_DATE + " and request.last_log_index >= self.last_index"}
    ),
    "commits an old term by counting": Mutant(3, "Figure 8", {OWN_TERM: ""}),
    "commits an old term without a no-op": Mutant(
        3, "Figure 8", {OWN_TERM: "", NO_OP: "pass", "MAX_ENTRIES = 16": "MAX_ENTRIES = 10**9"}
    ),
    "does not save its vote": Mutant(4, "saves its term and its vote", {SAVED_VOTE: "self.voted_for = sender\n"}),
    "saves its vote after the reply": Mutant(
        4, "before it sends", {SAVED_VOTE: "self.voted_for = sender\n", SENT_VOTE: SENT_VOTE + "        self.save()\n"}
    ),
    "does not save its candidacy": Mutant(4, "vote for itself", {"self.id\n        self.save()": "self.id"}),
    "saves entries after the reply": Mutant(
        4,
        "saves entries before it confirms",
        {
            SAVED_ENTRIES: SAVED_ENTRIES.replace("self.save()", "pass"),
            CONFIRMED_ENTRIES: CONFIRMED_ENTRIES + "        self.save()\n",
        },
    ),
    "does not save as a leader": Mutant(4, "leader saves its own", {"command))\n        self.save()": "command))"}),
    "reads at once": Mutant(5, "is stale", {NEW_READ: "self.answer_read(read)"}),
    "reads before its first commit": Mutant(5, "committed an entry of its own term", {KNOWS_COMMITS: "if False:"}),
    "reads after an old reply": Mutant(
        5, "sent after the read", {"[sender], reply.read_round)": "[sender], self.read_round)"}
    ),
    "repeats the counter of an earlier term": Mutant(
        5, "must not repeat", {"False, self.last_index, 0)": "False, self.last_index, request.read_round)"}
    ),
    "appends no no-op": Mutant(5, "appends a no-op", {NO_OP: "pass"}),
}

CORRECT = SOLUTIONS | {
    "without a limit for messages": {"MAX_ENTRIES = 16": "MAX_ENTRIES = 10**9"},
    "with one entry for each heartbeat": {
        "MAX_ENTRIES = 16": "MAX_ENTRIES = 1",
        "min(before, reply.match_index + 1)": "before - 1",
        "if before != self.next_index[sender] <= self.last_index:": "if False:",
        "self.save()\n        self.on_heartbeat()": "self.save()",
    },
    "with a message for each reply of a lagging follower": {"if before != self.next_index": "if self.next_index"},
    "with Figure 2's words for a follower's commit": {
        FOLLOWER_COMMIT: "if request.leader_commit > self.commit_index: "
        "self.commit_index = min(request.leader_commit, match)"
    },
    "with a match_index that a late reply lowers": {
        "max(self.match_index[sender], reply.match_index)": "reply.match_index"
    },
    "with a vote for the leader that it follows": {
        "self.leader_id = sender": "self.leader_id = self.voted_for = sender; self.save()"
    },
    "with reads through the log": {
        NEW_READ: "self.append(None); self.reads.append((self.last_index, read))",
        "self.reached_by_majority(self.read_round, self.confirmed_round)": "self.commit_index",
    },
    "with a leader that sends before it saves": {
        "self.save()\n        self.on_heartbeat()": "self.on_heartbeat()\n        self.save()"
    },
    "with a timer that each new term resets": {
        "self.leader_id = None\n            self.save()": "self.reset_election_timer()\n            self.save()"
    },
    "with a leader that saves only when it commits": {
        "command))\n        self.save()": "command))",
        "            self.commit_index = index": "            self.save()\n            self.commit_index = index",
    },
    "with heartbeats that have no entries": {
        "def replicate(self, peer: int)": "def replicate(self, peer: int, limit: int = 0)",
        "prev + 1 + MAX_ENTRIES]": "prev + 1 + limit]",
        "self.replicate(sender)": "self.replicate(sender, MAX_ENTRIES)",
        "if before != self.next_index": "if self.next_index",
    },
    "with a candidate that asks twice in each term": {
        NEW_TERM: '        self.repeats = self.role == "candidate" and not self.repeats\n'
        "        self.current_term += not self.repeats\n"
    },
    "with a restart from the first entry after a refusal": {"min(before, reply.match_index + 1)": "1"},
    "with pipelining": {
        "        term, commit =": "        self.next_index[peer] += len(entries)\n        term, commit =",
        "= self.match_index[sender] + 1\n": "= max(before, self.match_index[sender] + 1)\n",
    },
}

UNFINISHED = {5: {NO_OP: "pass", NEW_READ: "pass"}}
"""For each stage, the changes that remove its rules and those of all later stages."""
UNFINISHED[4] = UNFINISHED[5] | {"self.save()": "pass"}
UNFINISHED[3] = UNFINISHED[4] | {UP_TO_DATE: "True", OWN_TERM: ""}
UNFINISHED[2] = UNFINISHED[3] | {"self.append(command)": "pass"}
