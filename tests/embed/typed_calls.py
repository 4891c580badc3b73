"""Right and wrong calls of `connect` and of replicated objects, for mypy and pyright. Each wrong one has a comment."""

from datetime import timedelta
from pathlib import Path
from typing import assert_type

import ostraka
import ostraka.admin
import ostraka.client


class Hall(ostraka.Replicable):
    def __init__(self) -> None:
        self.seats: dict[int, str] = {}

    @ostraka.write
    def book(self, seat: int, guest: str) -> bool:
        self.seats.setdefault(seat, guest)
        return assert_type(self.owner(seat), str) == guest

    @ostraka.read
    def owner(self, seat: int) -> str:
        return self.seats.get(seat, "")


class LargeHall(Hall):
    @ostraka.read
    def owner(self, seat: int) -> str:
        return super().owner(seat).upper()


class Unmarked:
    def add(self) -> None: ...


async def in_asyncio() -> None:
    hall, unmarked = ostraka.replicate(Hall), ostraka.replicate(Unmarked)
    async with ostraka.Node(hall, unmarked):
        assert_type(await hall.book(7, guest="ann"), bool)
        assert_type(await hall.at("eventual").owner(7), str)
        await unmarked.add()
        await hall.boook(7, "ann")  # type: ignore[attr-defined]
        await hall.book("7", "ann")  # type: ignore[arg-type]
        await hall.at("eventual").owner()  # type: ignore[call-arg]
        hall.owner(7).upper()  # type: ignore[attr-defined]


def in_threads(directory: Path) -> str:
    hall = ostraka.blocking.replicate(Hall)
    with ostraka.blocking.Node(hall, data_dir=directory):
        assert_type(hall.book(7, "ann"), bool)
        return assert_type(hall.at("session").owner(7), str)


def wrong_in_threads() -> None:
    hall = ostraka.blocking.replicate(Hall)
    hall.boook(7, "ann")  # type: ignore[attr-defined]
    hall.book("7", "ann")  # type: ignore[arg-type]


def connections(directory: Path) -> None:
    assert_type(ostraka.connect(directory, timeout=timedelta(seconds=1), ca_cert=directory), ostraka.Client)
    assert_type(ostraka.connect_async(keyspace="orders"), ostraka.AsyncClient)
    ostraka.connect(timout=1)  # type: ignore[call-arg]
    ostraka.connect_async(timeout="1s")  # type: ignore[arg-type]
    ostraka.conect()  # type: ignore[attr-defined]
    ostraka.client.uniqe("seat")  # type: ignore[attr-defined]
    ostraka.admin.save_backups()  # type: ignore[attr-defined]
