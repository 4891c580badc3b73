"""Linearizable reads of Raft without a log entry. (Raft §8; thesis §6.4)"""

from __future__ import annotations

from tests.stories.story import Story


def test_the_leader_confirms_a_read_with_a_majority() -> None:
    s = Story(nodes=3)
    s.elect(1)
    s.propose(1, "a")
    s.settle()
    token = s.read(1)
    assert s.answer(token) is None, "n1 may have been deposed without knowing it"
    s.settle()
    assert s.answer(token) == "sees a"


def test_a_single_read_does_not_wait_for_a_heartbeat() -> None:
    s = Story(nodes=3)
    s.elect(1)
    tokens = [s.read(n) for n in (1, 2, 3)]
    s.settle()
    assert [s.answer(token) for token in tokens] == ["sees nothing"] * 3


def test_a_single_node_reads_without_messages() -> None:
    s = Story(nodes=1)
    s.elect(1)
    s.propose(1, "a")
    s.settle()
    token = s.read(1)
    s.settle()
    assert s.answer(token) == "sees a"


def test_a_leader_cut_off_answers_nothing() -> None:
    """§8: without the read round, n1 would show an old state while n2 already leads."""
    s = Story(nodes=3)
    s.elect(1)
    s.only(1)
    token = s.read(1)
    s.heartbeat(1, times=2)
    assert s.answer(token) is None
    s.only(2, 3)
    s.elect(2)
    s.propose(2, "b")
    s.settle()
    s.heal()
    s.heartbeat(2, times=2)
    s.advance(3_000)
    assert s.answer(token) == "sees b" or (s.answer(token) or "").startswith(("rejected", "lost"))


def test_a_new_leader_first_commits_an_entry_of_its_term() -> None:
    """§8: n1 has "a", but knows that it is committed only once its own no-op is committed."""
    s = Story(nodes=3)
    s.elect(2)
    s.hold("Appended", to=2)
    written = s.propose(2, "a")
    s.settle()
    s.only(1, 3)
    s.free()
    s.deliver("Appended")
    s.work()
    assert s.answer(written) == "committed at 2", "a client was told that it is committed"
    s.crash(2)
    assert s.committed(1) == 1, "n1 has not"
    s.nearly_time_out(3)
    s.campaign(1)
    s.settle(until=lambda: s.role(1) == "leader")
    assert s.role(1) == "leader"
    s.delay_saves(1)
    s.settle()
    token = s.read(1)
    s.heartbeat(1, times=2)
    assert s.committed(1) == 1
    assert s.answer(token) is None, "n3 confirmed the round, but the no-op is not committed"
    s.save(1)
    s.settle()
    s.heartbeat(1)
    assert s.answer(token) == "sees a"


def test_an_old_acknowledgement_confirms_no_new_read() -> None:
    """The answers to an earlier heartbeat don't show that n1 still leads."""
    s = Story(nodes=3)
    s.elect(1)
    s.hold("Appended", to=1)
    s.heartbeat(1)
    s.free()
    token = s.read(1)
    s.only(1)
    s.settle()
    assert s.kept
    s.deliver("Appended")
    s.settle()
    assert s.answer(token) is None
    s.heal()
    s.heartbeat(1)
    assert s.answer(token) == "sees nothing"


def test_a_read_during_a_round_waits_for_the_next_round() -> None:
    """The round began before the read, so its answers may have been sent before n1 was deposed."""
    s = Story(nodes=3)
    s.elect(1)
    s.hold("Appended", to=1)
    first = s.read(1)
    s.settle()
    second = s.read(1)
    s.only(1)
    s.deliver("Appended")
    s.work()
    assert s.answer(first) == "sees nothing"
    assert s.answer(second) is None
    s.settle()
    assert s.answer(second) is None
    s.free()
    s.heal()
    s.heartbeat(1)
    assert s.answer(second) == "sees nothing"


def test_a_duplicated_acknowledgement_counts_once() -> None:
    s = Story(nodes=5)
    s.elect(1)
    s.hold("Appended", to=1)
    token = s.read(1)
    s.settle()
    s.hold()
    for _ in range(4):
        s.deliver("Appended", 2, keep=True)
        s.work()
    assert s.answer(token) is None, "n1 and n2 are two of five"
    s.deliver("Appended", 3)
    s.work()
    assert s.answer(token) == "sees nothing"


def test_an_acknowledgement_of_an_earlier_term_confirms_nothing() -> None:
    """n1 leads term 1, is deposed, and leads term 3. Acknowledgements of term 1 must not confirm reads of term 3."""
    s = Story(nodes=3)
    s.elect(1)
    s.hold("Appended", to=1)
    s.heartbeat(1, times=5)
    s.free()
    s.only(2, 3)
    s.elect(2)
    s.heal()
    s.heartbeat(2)
    s.elect(1)
    assert s.term(1) == 3
    s.heartbeat(1)
    token = s.read(1)
    s.only(1)
    s.settle()
    s.deliver("Appended")
    s.settle()
    assert s.answer(token) is None


def test_a_follower_answers_linearizable_reads() -> None:
    """Thesis §6.4: the follower asks the leader for an index, and waits until it has applied it."""
    s = Story(nodes=3)
    s.elect(1)
    s.only(1, 2)
    s.propose(1, "a")
    s.settle()
    s.heal()
    s.hold("Append", 1, 3)
    token = s.read(3)
    s.settle()
    assert s.state(3) == ""
    assert s.answer(token) is None
    s.free()
    s.deliver("Append")
    s.heartbeat(1, times=2)
    assert s.answer(token) == "sees a"


def test_a_read_through_a_deposed_leader_is_not_stale() -> None:
    """n3 asks n1, which doesn't know that n2 has replaced it. n3 must not show a state older than "b"."""
    s = Story(nodes=5)
    s.elect(1)
    s.heartbeat(1)
    s.only(2, 4, 5)
    s.elect(2)
    written = s.propose(2, "b")
    s.settle()
    assert (s.answer(written) or "").startswith("committed")
    s.only(1, 3)
    token = s.read(3)
    s.settle()
    s.heartbeat(1)
    assert s.answer(token) is None
    s.heal()
    s.heartbeat(2, times=2)
    s.advance(3_000)
    answer = s.answer(token) or ""
    assert answer == "sees b" or answer.startswith(("rejected", "lost")), answer


def test_a_read_whose_question_is_lost_ends() -> None:
    s = Story(nodes=3)
    s.elect(1)
    s.lose("ReadIndexRequest")
    token = s.read(2)
    s.advance(10_000)
    assert (s.answer(token) or "").startswith(("rejected", "lost"))


def test_a_duplicated_answer_ends_a_read_once() -> None:
    s = Story(nodes=3)
    s.elect(1)
    s.hold("ReadIndexResponse")
    token = s.read(2)
    s.settle()
    s.deliver("ReadIndexResponse", keep=True)
    s.settle()
    assert s.answer(token) == "sees nothing"
    later = s.read(2)
    s.deliver("ReadIndexResponse", keep=False)
    s.work()
    assert s.answer(later) is None, "the answer to the first read does not answer the second"
    s.free()
    s.advance(3)
    s.deliver("ReadIndexResponse")
    s.settle()
    assert s.answer(later) == "sees nothing"


def test_an_answer_sent_before_a_restart_is_ignored() -> None:
    """n2 asks, crashes, and asks again. The leader's answer to the first question must not answer the second."""
    s = Story(nodes=3)
    s.elect(1)
    s.hold("ReadIndexResponse")
    s.read(2)
    s.settle()
    s.restart(2)
    s.propose(1, "a")
    s.heartbeat(1)
    token = s.read(2)
    s.hold("ReadIndexRequest")
    s.settle()
    s.deliver("ReadIndexResponse")
    s.settle()
    assert s.answer(token) is None
    s.free()
    s.deliver("ReadIndexRequest")
    s.advance(5)
    s.deliver("ReadIndexResponse")
    s.settle()
    assert s.answer(token) == "sees a"


def test_reads_share_rounds() -> None:
    """One round is in progress and one collects reads, so a hundred reads cost only a few messages."""
    s = Story(nodes=3)
    s.elect(1)
    before = s.said("n1 → n2 Append(")
    tokens = [s.read(n) for _ in range(34) for n in (1, 2, 3)]
    s.advance(20)
    assert {s.answer(token) for token in tokens} == {"sees nothing"}
    assert s.said("n1 → n2 Append(") - before <= 8


def test_a_read_sees_every_write_answered_before_it() -> None:
    s = Story(nodes=3)
    s.elect(1)
    written = []
    for number in range(6):
        token = s.propose(number % 3 + 1, f"r{number}")
        s.advance(3)
        assert (s.answer(token) or "").startswith("committed")
        written.append(f"r{number}")
        reads = [s.read(n) for n in (1, 2, 3)]
        s.advance(3)
        assert [s.answer(token) for token in reads] == ["sees " + " ".join(written)] * 3
        if number == 2:
            s.elect(3)
            s.heartbeat(3)
