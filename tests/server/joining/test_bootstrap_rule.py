"""Empty members bootstrap a cluster only by a stored fact, or by an operator's consent."""

import pytest

from ostraka.api.waiting import RESTORE_COMMAND, START_EMPTY_COMMAND, Consent
from ostraka.database.commands import Series, SeriesParent
from ostraka.server.joining import members_file
from ostraka.server.joining.waiting.rule import Notice, Peer, Plan, Search, Tip, decide, newest_backup

TIP = Tip("/backups/a.json", 1e9)
BACKUP = Search((TIP,))
AUTOMATIC = Search((TIP,), is_automatic=True)


def urls(names):
    return tuple(f"http://{name}.example.com:2380" for name in names)


def member(name, **fields):
    return Notice(name, urls(name), urls("abc"), **fields)


def outcome(*notices, **others):
    """The decision, which must be the same on all these members."""
    answers = {each.peer_urls[0]: each for each in notices} | dict(zip(urls(others), others.values(), strict=True))
    first, *rest = (decide(each, answers) for each in notices)
    assert all(each == first for each in rest)
    return first


def test_a_first_start_asks_nobody():
    initial_members = [*map(member, "abc")]
    assert outcome(*initial_members) == Plan(initial_members, by_consent=False)


@pytest.mark.parametrize(
    ("evidence", "can_restore"),
    [
        ({"search": BACKUP}, True),
        ({"search": Search((TIP, Tip("/backups/b.json", 2e9)), is_automatic=True)}, False),
        ({"search": Search(foreign=(TIP,))}, False),
        ({"search": Search(failure="no answer")}, False),
        ({"has_run": True}, False),
    ],
)
def test_the_evidence_of_one_member_makes_all_ask_and_the_consent_at_another_is_enough(evidence, can_restore):
    others = member("b"), member("c", **evidence)
    advice = outcome(member("a"), *others).advice
    assert START_EMPTY_COMMAND in advice and (RESTORE_COMMAND in advice) == can_restore
    assert outcome(member("a", consent=Consent()), *others).by_consent
    assert isinstance(outcome(member("a", consent=Consent(needs_backup=True)), *others), Plan) == can_restore


def test_an_automatic_restore_needs_all_locations_and_yields_to_an_operator():
    others = member("b"), member("c", search=AUTOMATIC, has_run=True)
    assert not outcome(member("a"), *others).by_consent
    assert outcome(member("a", consent=Consent()), *others).by_consent
    assert "search for backups on a" in outcome(member("a", search=None), *others).what
    assert "can't be used" in outcome(member("a", search=Search(failure="no answer")), *others).what


@pytest.mark.parametrize("state", Peer)
def test_a_member_is_left_out_only_if_the_operator_names_it_and_it_shows_no_data_of_this_cluster(state):
    saving = member("b", search=AUTOMATIC)
    waiting = outcome(member("a", consent=Consent()), saving, c=state)
    named = outcome(member("a", consent=Consent(urls("c"))), saving, c=state)
    assert (f"--without {urls('c')[0]}`" in waiting.advice) == isinstance(named, Plan) == (state is not Peer.HAS_DATA)


def test_the_last_known_members_found_without_the_removed_one():
    initial_members = [member("a", members=urls("abd"), removed=urls("c")), member("b"), member("d", only_joins=True)]
    assert outcome(*initial_members).initial_members == initial_members
    assert urls("d")[0] in outcome(*initial_members[:2]).what
    initial_members[1] = member("b", members=urls("abcd"))  # It may have been added again.
    assert urls("c")[0] in outcome(*initial_members).what


@pytest.mark.parametrize("search", [Search(), AUTOMATIC])
def test_members_that_only_join_never_begin_by_themselves(search):
    assert not isinstance(outcome(*[member(name, only_joins=True, search=search) for name in "abc"]), Plan)


def test_the_record_remembers_removed_members_until_they_return(tmp_path):
    for present, removed in (("abc", ""), ("ab", "c"), ("a", "cb"), ("ac", "b")):
        members_file.write(tmp_path / "record", "token", urls(present))
        assert members_file.read(tmp_path / "record", "token").removed == [*urls(removed)]


def test_backups_in_separate_directories_are_compared_by_their_descent_and_not_by_clocks():
    def saver(name, time, **writers):
        series = Series(writers=writers, number=writers[name], writer=name)
        return member(name, search=Search((Tip(f"/{name}/last.json", time, series),), is_automatic=True))

    parent, child = saver("a", 2e9, a=5), saver("b", 1e9, a=5, b=6)
    assert newest_backup(outcome(parent, child, member("c")).initial_members).path == "/b/last.json"
    advice = outcome(parent, child, saver("c", 3e9, a=5, c=6)).advice
    assert [name for name in "abc" if f"`ostraka backup restore /{name}/last.json`" in advice] == ["b", "c"]


def test_the_advice_names_each_series_and_offers_an_original_before_its_newer_copy():
    copy = Series("22", SeriesParent("11", "backup", "copied"))
    tips = Tip("/staging.json", 2e9, copy), Tip("/production.json", 1e9, Series("11"))
    advice = outcome(*[member(name, search=Search(tips)) for name in "abc"]).advice
    assert advice.index("(series 11)") < advice.index("/production.json") < advice.index("(series 22, copied from 11)")
