"""Arguments and results of calls arrive as they were, or are refused."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal

import pytest

import ostraka
from ostraka.database.features import Feature
from tests.client.test_codec import TWICE, Price
from tests.embed.addresses import free_addresses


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
            for value in (TWICE, (Decimal(1),)):
                with pytest.raises(TypeError, match=r"was not called.*older members"):
                    await echo.untyped(value)
            assert await echo.untyped((1, 2)) == [1, 2]

    asyncio.run(main())
