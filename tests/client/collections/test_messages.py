"""Lookups take keywords in any order. Errors show fields and keys as the program wrote them."""

from dataclasses import dataclass
from datetime import date

import msgspec
import pytest

from ostraka.client import unique
from ostraka.errors import AlreadyExists, Refused
from tests.client.typed_json.records import KINDS, record
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium


@pytest.fixture
def client(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(1)
        yield cluster.client()


@dataclass
class Ticket:
    shop: int
    id: int
    agent: str
    state: str
    rank: int


def test_find_takes_its_keywords_in_any_order(client):
    first, second = Ticket(1, 1, "ann", "open", 9), Ticket(1, 2, "ann", "open", 3)
    tickets = client.collection("tickets", Ticket, key=("shop", "id"), indexes=[("agent", "state", "rank")])
    tickets.put_many([first, second, Ticket(2, 1, "open", "ann", 3)])
    assert tickets.find(state="open", agent="ann") == tickets.find(agent="ann", state="open") == [second, first]
    assert tickets.find(rank=9, agent="ann", state="open") == [first]
    assert tickets.find(id=2, shop=1) == [second]
    assert tickets.find(state="open") == [first, second] and tickets.find(rank=3, agent="ann") == [second]
    with pytest.raises(ValueError, match=r"no index of tickets begins with .*: add one"):
        tickets.count(index="state")
    with pytest.raises(ValueError, match="in this order"):
        tickets.count(index=("state", "agent"))

    indexes = [("agent", "state", "rank"), ("state", "agent")]
    both = client.collection("tickets", Ticket, key=("shop", "id"), indexes=indexes)
    assert both.find(state="open", agent="ann") == [first, second]
    assert both.find(agent="ann", state="open") == [second, first]


class Member(msgspec.Struct, rename="camel"):
    full_name: str
    club: int
    mail_address: str | None = None
    day: date | None = None


def test_already_exists_names_fields_and_keys_but_no_values(client):
    def refusal(write, row):
        with pytest.raises(AlreadyExists) as raised:
            write(row)
        return str(raised.value)

    members = client.collection("members", Member, key="full_name", indexes=[unique("mail_address")])
    members.insert(Member("bob smith", -20, "b#b@example.com"))
    assert refusal(members.insert, Member("bob smith", 2)) == (
        "members has the row full_name='bob smith' already: use put() to replace it"
    )
    assert refusal(members.put, Member("Zoë 100%", 2, "b#b@example.com")) == (
        "the rows 'bob smith' and 'Zoë 100%' of members can't have the same mail_address"
    )

    day = date(2026, 3, 1)
    key = ("club", "full_name")
    visits = client.collection("visits", Member, key=key, indexes=[unique("club", "day")])
    visits.insert(Member("bob smith", -20, day=day))
    assert "the row club=-20, full_name='bob smith' already" in refusal(visits.insert, Member("bob smith", -20))
    assert refusal(visits.insert, Member("ann", -20, day=day)) == (
        "the rows (-20, 'bob smith') and (-20, 'ann') of visits can't have the same club and day"
    )
    visits.insert(Member("bob smith", 4200))
    with pytest.raises(Refused, match=r"\(4200, 'bob smith'\) of visits can't have the same full_name; correct"):
        client.collection("visits", Member, key=key, indexes=[unique("full_name")]).build_indexes()


@pytest.mark.parametrize("kind", KINDS)
def test_a_row_in_place_of_a_search_value_is_refused(client, kind):
    user = record(kind, name=str, boss=str)
    users = client.collection("users", user, key="name", indexes=["boss"])
    users.put(bob := user(name="bob", boss="secret"))
    for call, name in ((users.delete, "name"), (users.get, "name"), (lambda row: users.find(boss=row), "boss")):
        with pytest.raises(ValueError, match=rf"is a whole \w+: give the value of a field, as in row.{name}$"):
            call(bob)
    assert users.delete("bob") == bob
