"""The log decides between the answers to a lost cluster's question."""

import pytest

from ostraka.database import commands as c
from ostraka.database.machine import Database
from ostraka.database.mirror import actions as a
from ostraka.database.mirror import choice
from ostraka.database.mirror.actions import Choice
from tests.mirror.local_mirror import Mirror

BACKUP = 99


def choose(cluster, *fields):
    return cluster.do(c.MirrorStep(12345, 0, c.encode(a.Choose(*fields))))


def is_reported(cluster):
    return choice.is_unacknowledged(cluster.ask(a.ReadChoice()), cluster.ask(a.ReadMirror()))


def test_no_member_restores_after_the_choice_to_begin_empty_which_can_be_repeated():
    cluster = Mirror()
    assert choose(cluster, Choice.NEWEST) == choose(cluster, Choice.EMPTY) == c.Done()
    assert choose(cluster, Choice.NEWEST) == choose(cluster, Choice.AUTOMATIC, BACKUP) == choice.NOT_WAITING
    cluster.do(c.Put(b"key"))
    assert choose(cluster, Choice.EMPTY) == c.Done()


@pytest.mark.parametrize("chosen", Choice)
def test_a_cluster_with_data_takes_no_choice(chosen):
    cluster = Mirror()
    cluster.do(c.Put(b"key"))
    assert choose(cluster, chosen) in (choice.NOT_WAITING, choice.NOT_AUTOMATIC)


@pytest.mark.parametrize("restored", [BACKUP, BACKUP + 1])
def test_an_automatic_restore_is_reported_until_it_is_acknowledged(restored):
    cluster = Mirror(a.Claim(restored, 1, restores=True))
    assert choose(cluster, Choice.AUTOMATIC, BACKUP) == c.Done()
    assert choose(cluster, Choice.EMPTY) == choice.HAS_BEGUN
    assert choose(cluster, Choice.ACKNOWLEDGED) == choice.NOT_AUTOMATIC
    assert cluster.step(a.Restored(100)) == c.Done()
    cluster.database = Database(cluster.table)
    assert is_reported(cluster) == (restored == BACKUP)
    assert choose(cluster, Choice.ACKNOWLEDGED) == c.Done() and not is_reported(cluster)
    assert choose(cluster, Choice.AUTOMATIC, BACKUP) == choice.NOT_WAITING
