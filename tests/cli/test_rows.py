"""`ostraka rows`."""

import json
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from enum import IntEnum
from zoneinfo import ZoneInfo

import pytest

import ostraka
from ostraka.cli.__main__ import main
from ostraka.cli.commands.data import rows as command
from ostraka.client import Client, unique
from ostraka.client.connections.calls import Calls
from tests.conftest import CONSENSUS

NOON = datetime(2026, 3, 1, 12, tzinfo=ZoneInfo("Europe/Athens"))


class Priority(IntEnum):
    LOW = 1
    HIGH = 2


@dataclass
class Order:
    id: int
    customer: str = "ann"
    invoice: str | None = None
    total: Decimal = Decimal("0.1")
    at: datetime = NOON
    paid: bool = False
    priority: Priority = Priority.LOW


@dataclass
class Line:
    order: str
    position: int = 0
    code: int | str = 0
    extra: dict = field(default_factory=dict)


@pytest.fixture
def keyspace():
    return "default"


@pytest.fixture
def client(run, node, keyspace, monkeypatch):
    monkeypatch.setattr(command, "PAGE", 3)
    if keyspace != "default":
        if CONSENSUS == "pbft":
            pytest.skip("PBFT clusters have no sharded keyspaces")
        assert run("keyspace", "create", keyspace, "--sharded", "--split", "orders/@r")[0] == 0
    with Client(node, keyspace=keyspace) as connected:
        yield connected


@pytest.fixture
def orders(client):
    indexes = [("customer", "paid"), unique("invoice"), "total", "at", "paid", "priority"]
    return client.collection("orders", Order, key="id", indexes=indexes)


@pytest.fixture
def select(run, keyspace):
    def values(name, *words):
        code, shown = run("rows", *words, "--keyspace", keyspace)
        assert code == 0, shown
        return [json.loads(line)[name] for line in shown.splitlines()]

    return values


@pytest.mark.parametrize("keyspace", ["default", "sharded"])
def test_rows_by_key_and_by_index(orders, select, run, keyspace):
    orders.put_many([Order(-42), Order(42, "bob", "7"), Order(420, "anna", "007", Decimal("19.90")), Order(4200)])
    orders.put(Order(5, at=NOON.replace(hour=13), paid=True, priority=Priority.HIGH))
    assert select("id", "orders") == [-42, 5, 42, 420, 4200]
    for words, ids in {
        "42": [42],
        "-42": [-42],
        "--where id=4200": [4200],
        "--where customer=ann": [-42, 4200, 5],
        "--where paid=false --where customer=ann": [-42, 4200],
        "--where invoice=7": [42],
        "--where invoice=007": [420],
        "--where invoice=null": [-42, 5, 4200],
        "--where total=19.9": [420],
        "--where at=2026-03-01T11:00Z": [5],
        "--where paid=true": [5],
        "--where priority=2": [5],
    }.items():
        assert select("id", "orders", *words.split()) == ids, words
    assert "at@python" in run("export", "orders/@row/", "--keyspace", keyspace)[1]
    assert run("rows", "orders", "420", "--keyspace", keyspace)[1] == (
        '{"id":420,"customer":"anna","invoice":"007","total":"19.90","at":"2026-03-01T12:00:00+02:00","paid":false,'
        '"priority":1}\n'
    )


def test_text_is_not_taken_for_a_number(client, select):
    lines = client.collection("lines", Line, key=("order", "position"), indexes=["code"])
    lines.put_many([Line("1", 1, 1), Line("1", 2, "1"), Line("01"), Line("1.0"), Line("a=b #"), Line("null")])
    for key in ("01", "1.0", "a=b #", "null"):
        assert select("order", "lines", key) == [key]
    assert select("position", "lines", "1") == [1, 2] and select("position", "lines", "1", "2") == [2]
    assert select("code", "lines", "--where", "code=1") == [1, "1"]
    assert select("code", "lines", "--where", 'code="1"') == ["1"]


@dataclass
class Parcel:
    id: int
    first: Line | None = None
    lines: list[Line] = field(default_factory=list)
    owner: str = "ann"


def test_nested_fields_and_lists(client, select, run):
    indexes = ["first.order", "lines.code", ("owner", "lines.position")]
    parcels = client.collection("parcels", Parcel, key="id", indexes=indexes)
    parcels.put(Parcel(1, Line("7"), [Line("a", 1, 7), Line("b", 2, "7"), Line("c", 2, 7)]))
    parcels.put_many([Parcel(2), Parcel(3, Line("8"), [Line("a", 1, "7")])])
    assert select("id", "parcels", "--where", "first.order=7") == [1]
    assert select("id", "parcels", "--where", "first.order=null") == [2]
    assert select("id", "parcels", "--where", "lines.code=7") == [1, 3]
    assert select("id", "parcels", "--where", "owner=ann", "--where", "lines.position=2") == [1]
    code, shown = run("rows", "parcels", "--where", "owner=ann")  # That index lacks the parcel without lines.
    assert code == 1 and "no ready index for (owner)" in shown


def test_errors_and_exit_codes(client, orders, run):
    orders.put(Order(1))
    for words, code, text in (
        ("order", 1, "there is no collection 'order'"),
        ("orders 2", 1, "orders has no such row"),
        ("orders --where total=0.10000000000000000001", 1, "orders has no such row"),
        ("orders --where name=ann", 1, "no ready index for (name): give the fields of one of (id), (customer, paid),"),
        ("orders one", 2, "'one' is not valid: id is in a key or index, so it must be a finite number"),
        ("orders customer=ann", 2, "give --where FIELD=VALUE"),
        ("orders 1 2", 2, "has only the fields (id)"),
    ):
        result = run("rows", *words.split())
        assert result[0] == code and text in result[1], (words, result)
    for words in ("orders --where id", "orders 1 --where id=1", "--where id=1", "orders -o table"):
        with pytest.raises(SystemExit, match="2"):
            run("rows", *words.split())
    schema = client.get("orders/@schema").value
    client.put("orders/@schema", schema.replace(b"ready", b"building"))
    assert "no ready index for (paid)" in run("rows", "orders", "--where", "paid=false")[1]
    client.put("orders/@row/a#", b"\xff")
    code, shown = run("rows", "orders")
    assert code == 1 and '{"id":1,' in shown and "'orders/@row/a#' is no JSON object" in shown
    client.delete(prefix="orders/@row/")
    assert run("rows", "orders") == (0, "")
    client.put("orders/@schema", schema.replace(b'"key"', b'"new":1,"key"'))
    assert "needs a newer client" in run("rows", "orders")[1]


def test_the_output_is_exact_and_safe_for_a_terminal(client, run):
    text = "Zoë\x1b[2J\x7f\x9b\u202e\u2028\n"
    client.collection("lines", Line, key="order").put(Line(text))
    shown = run("rows", "lines")[1]
    assert shown[:-1].isprintable() and "Zoë" in shown and json.loads(shown)["order"] == text
    exact = f'{{"order":"x","a":0.10000000000000000001,"b":{10**30},"c@python":[]}}'
    client.put("lines/@row/s:x#", exact.replace(",", ",\n"))
    assert run("rows", "lines", "x")[1] == exact + "\n"


@pytest.mark.parametrize("keyspace", ["default", "sharded"])
@pytest.mark.parametrize("words", ["orders", "orders --where customer=ann"])
def test_all_rows_are_of_one_revision(orders, select, words, monkeypatch):
    orders.put_many([Order(number) for number in range(8)])
    row_as_json = command.row_as_json

    def change_a_later_row(row):
        orders.delete(7)
        orders.put(Order(6, "bob"))
        return row_as_json(row)

    monkeypatch.setattr(command, "row_as_json", change_a_later_row)
    assert select("customer", *words.split()) == ["ann"] * 8


@pytest.mark.parametrize("keyspace", ["default", "sharded"])
def test_the_list_skips_the_rows(client, orders, run, keyspace, monkeypatch):
    assert run("rows", "--keyspace", keyspace) == (0, "")
    orders.put_many([Order(number) for number in range(40)])
    for name in ("/shop/lines", "orders/2025", "orders/old", "orders2"):
        client.collection(name, Line, key="order").put(Line("x/@schema"))
    for key in ("/@schema", "a@b/@schema", "users/@ann", "z"):
        client.put(key)
    reads, read = [], Calls.read
    monkeypatch.setattr(Calls, "read", lambda *arguments: reads.append(arguments) or read(*arguments))
    assert run("rows", "--keyspace", keyspace) == (0, "/shop/lines\norders\norders/2025\norders/old\norders2\n")
    assert len(reads) <= 8
    assert run("rows", "--prefix", "/shop/", "-o", "json", "--keyspace", keyspace)[1] == '[{"name": "/shop/lines"}]\n'


@pytest.mark.real("a directory runs its own member")
def test_a_directory_without_its_program(tmp_path, capsys):
    with ostraka.connect(tmp_path / "data") as client:
        client.collection("orders", Order, key="id").put(Order(4200))
    assert main(["rows", "orders", "4200", "--endpoints", str(tmp_path / "data")]) == 0
    assert capsys.readouterr().out.startswith('{"id":4200,')
