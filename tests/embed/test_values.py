"""Arguments and results of calls arrive as they were, or are refused."""

import asyncio
import os
import subprocess
import sys
from contextlib import AsyncExitStack
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal

import pytest

import ostraka
from ostraka.database.features import Feature
from tests.client.typed_json.records import TWICE, Price
from tests.embed.addresses import free_addresses
from tests.releases import ROOT, check_out, needs_history
from tests.stores import needs_rocksdb

pytestmark = [pytest.mark.medium, pytest.mark.real("embedded nodes with real threads and sockets")]


@dataclass
class Payment:
    cents: int


@dataclass
class Card(Payment):
    number: str


class Echo:
    def __init__(self):
        self.cards = []

    def typed(self, at: datetime, price: Price) -> tuple[datetime, Price, str]:
        return at, price, repr((at, price))

    def untyped(self, value):
        return value

    def pay(self, payment: Payment) -> list[Payment]:
        self.cards.append(Card(payment.cents, "4"))
        return self.cards

    def letters(self) -> list[str]:
        return set("abcdefg")

    @ostraka.read
    def read(self, at: datetime) -> tuple[datetime, list[Payment]]:
        return at, self.cards


def test_values_arrive_as_they_were_at_leader_and_follower(tmp_path):
    async def main():
        peers = [f"{name}={address}" for name, address in zip("ab", free_addresses(2), strict=True)]
        echoes = {name: ostraka.replicate(Echo) for name in "ab"}
        nodes = [ostraka.Node(echo, name=name, peers=peers, data_dir=tmp_path / name) for name, echo in echoes.items()]
        async with AsyncExitStack() as stack:
            await asyncio.gather(*map(stack.enter_async_context, nodes))
            await asyncio.gather(*(node.wait_until_ready() for node in nodes))
            for count, echo in enumerate(echoes.values(), 1):
                given = TWICE, Price(3)
                assert repr(await echo.typed(*given)) == repr((*given, repr(given)))
                values = [(1, 2), [1, 2], {"a": {Decimal(1)}}, TWICE]
                assert repr(await asyncio.gather(*map(echo.untyped, values))) == repr(values)
                assert await echo.letters() == [*"abcdefg"]
                with pytest.raises(TypeError, match=r"Card at `\$\[0\]` would return as Payment"):
                    await echo.pay(Card(1, "5"))
                cards = await echo.pay(Payment(1))
                assert cards == [Card(1, "4")] * count
                cards[0].number = "only in the copy"
                assert repr(await echo.read(TWICE)) == repr((TWICE, [Card(1, "4")] * count))

    asyncio.run(main())


def test_older_members_get_no_corrections(tmp_path, monkeypatch):
    async def main():
        monkeypatch.setattr(Feature.TYPED_CALLS, "version", 1000)
        echo = ostraka.replicate(Echo)
        async with ostraka.Node(echo, data_dir=tmp_path):
            with pytest.raises(TypeError, match="beside old members, the argument `value` would arrive changed"):
                await echo.untyped((Decimal(1), 2))
            assert await echo.untyped(["1", 2]) == ["1", 2]

    asyncio.run(main())


ACCOUNTS = """
import dataclasses, datetime, decimal, sys, uuid, zoneinfo
import ostraka

@dataclasses.dataclass
class Receipt:
    balance: int

class Accounts:
    def __init__(self):
        self.balances = {}

    def deposit(self, key, at: datetime.datetime):
        self.balances[key] = self.balances.get(key, 0) + 100
        return Receipt(self.balances[key]), str(at.tzinfo)

    @ostraka.read
    def balance(self, key):
        return self.balances[key], type(key).__name__

accounts = ostraka.blocking.replicate(Accounts)
with ostraka.blocking.Node(accounts, data_dir=sys.argv[1], timeout=30) as node:
    node.wait_until_ready()
    for key in (uuid.UUID(int=1), datetime.date(2020, 1, 1), decimal.Decimal(1)):
        now = datetime.datetime.now(zoneinfo.ZoneInfo("Asia/Tokyo"))
        try:
            receipt, zone = accounts.deposit(key, now)
        except TypeError as error:
            print(error, file=sys.stderr)
            receipt, zone = accounts.deposit(key := str(key), now)
        print(receipt, *accounts.balance(key))
    print(zone)
"""


@pytest.mark.slow
@needs_history
@pytest.mark.parametrize(
    ("release", "receipt", "kinds"),
    [("77ad1288", "{{'balance': {}}}", ["str"] * 3), ("8eb561a8", "Receipt(balance={})", ["UUID", "date", "Decimal"])],
)
@needs_rocksdb
def test_objects_keep_the_types_of_their_keys_or_refuse_the_call(release, receipt, kinds, tmp_path):
    def run(source):
        command, variables = [sys.executable, "-c", ACCOUNTS, tmp_path / "data"], os.environ | {"PYTHONPATH": source}
        return subprocess.run(command, env=variables, capture_output=True, text=True, check=True)

    for balance, root in ((100, check_out(release, tmp_path, "src")), (200, ROOT), (300, ROOT)):
        *lines, zone = (done := run(root / "src")).stdout.splitlines()
        assert lines == [f"{receipt.format(balance)} {balance} {kind}" for kind in kinds]
    assert zone == "Asia/Tokyo" and done.stderr.count("`key` would arrive changed") == kinds.count("str")
