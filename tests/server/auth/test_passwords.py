"""Password checks: correct passwords are cached, and the answer to a wrong one is delayed."""

from __future__ import annotations

import bcrypt
import pytest

from ostraka.model.ids import SECOND
from ostraka.server.auth.passwords import FIRST_DELAY, MAX_DELAY, MAX_WAITING_CHECKS, MAX_WAITING_PER_CALLER
from tests.server.auth.logins import Login


@pytest.fixture
def login() -> Login:
    return Login()


def test_a_correct_password_is_hashed_once(login):
    first = login.check("right")
    assert first == []
    login.thread.work()
    assert first == [True]
    assert login.check("right") == [True] and login.thread.count == 1
    new = bcrypt.hashpw(b"other", bcrypt.gensalt(4))
    assert login.check("right", stored=new) == [], "the password has changed"
    assert login.check("right", stored=None) == [], "the user is deleted"


def test_wrong_passwords_get_their_answers_later_and_later(login):
    delay = FIRST_DELAY
    for _ in range(8):
        answer = login.check("wrong")
        login.thread.work()
        login.clock.pass_time(delay - 1)
        assert answer == []
        login.clock.pass_time(1)
        assert answer == [False]
        delay = min(2 * delay, MAX_DELAY)
    slow, other = login.check("wrong"), login.check("wrong", address="2.2.2.2")
    right = login.check("right")
    login.thread.work()
    assert right == [True], "a correct password never waits"
    login.clock.pass_time(FIRST_DELAY)
    assert other == [False] and slow == []


def test_parallel_checks_of_one_user_are_limited(login):
    answers = [login.check(f"wrong{number}") for number in range(MAX_WAITING_PER_CALLER + 1)]
    assert answers.pop() == [None]
    assert login.check("right", address="2.2.2.2") == [], "others are checked"
    login.thread.work()
    login.clock.pass_time(10 * SECOND)
    assert answers == [[False]] * MAX_WAITING_PER_CALLER
    for number in range(MAX_WAITING_CHECKS):
        assert login.check("wrong", user=f"u{number}") == []
    assert login.check("right", user="another") == [None]


def test_many_clients_can_log_in_at_once(login):
    answers = [login.check("right") for _ in range(10 * MAX_WAITING_PER_CALLER)]
    login.thread.work()
    assert answers == [[True]] * len(answers) and login.thread.count == 1


def test_an_unknown_user_takes_as_long_as_a_known_one(login):
    answer = login.check("", user="nobody", stored=None)
    assert len(login.thread.jobs) == 1
    login.thread.work()
    login.clock.pass_time(FIRST_DELAY)
    assert answer == [False]
    answer = login.check("x", stored=b"no hash of bcrypt")
    login.thread.work()
    login.clock.pass_time(FIRST_DELAY)
    assert answer == [False]


def test_a_hash_is_one_that_etcd_reads(login):
    made: list[bytes] = []
    login.passwords.hash("ä" * 36, made.append)
    login.thread.work()
    assert made[0].startswith(b"$2a$04$") and bcrypt.checkpw(("ä" * 36).encode(), made[0])
