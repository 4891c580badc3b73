"""The web app of the benchmark `service`: the README's, with a route for one row. `SERVICE_STORE` chooses its store.

The tables of SQLite and PostgreSQL must exist. Each store gives three functions: `insert`, `get` and `find`.
"""

import importlib
import os
import sqlite3
import threading
from collections.abc import Callable
from typing import Any

from fastapi import FastAPI
from pydantic import BaseModel

import ostraka
from benchmarks.harness.service_load import SEATS_OF_GUEST

POOL_SIZE = 8  # A worker's connections to PostgreSQL.


class Booking(BaseModel):
    seat: int
    guest: str


class NoStore:
    """Gives answers of the same size as a store, to show the cost of the web framework."""

    def insert(self, booking: Booking) -> None:
        pass

    def get(self, seat: int) -> Booking:
        return Booking(seat=seat, guest="guest")

    def find(self, guest: str) -> list[Booking]:
        return [Booking(seat=seat, guest=guest) for seat in range(SEATS_OF_GUEST)]


Execute = Callable[[str, tuple[object, ...]], list[Any]]
"""Executes a statement as a transaction, and returns its rows."""


class SqlStore:
    def __init__(self, execute: Execute) -> None:
        self._execute = execute

    def insert(self, booking: Booking) -> None:
        self._execute("insert into bookings values (?, ?) returning seat", (booking.seat, booking.guest))

    def get(self, seat: int) -> Booking:
        [booking] = self._select("seat = ?", seat)
        return booking

    def find(self, guest: str) -> list[Booking]:
        return self._select("guest = ?", guest)

    def _select(self, condition: str, value: object) -> list[Booking]:
        rows = self._execute(f"select seat, guest from bookings where {condition}", (value,))
        return [Booking(seat=seat, guest=guest) for seat, guest in rows]


def with_sqlite(path: str) -> Execute:
    own = threading.local()

    def execute(statement: str, values: tuple[object, ...]) -> list[Any]:
        if not hasattr(own, "connection"):
            own.connection = sqlite3.connect(path, timeout=30, isolation_level=None)
            own.connection.execute("pragma synchronous = full")
        return list(own.connection.execute(statement, values))

    return execute


def with_postgresql(url: str) -> Execute:
    pools = importlib.import_module("psycopg_pool")
    pool = pools.ConnectionPool(url, min_size=POOL_SIZE, kwargs={"autocommit": True}, open=True)

    def execute(statement: str, values: tuple[object, ...]) -> list[Any]:
        with pool.connection() as connection:
            return list(connection.execute(statement.replace("?", "%s"), values).fetchall())

    return execute


def open_store(name: str, address: str) -> Any:
    match name:
        case "none":
            return NoStore()
        case "sqlite":
            return SqlStore(with_sqlite(address))
        case "postgresql":
            return SqlStore(with_postgresql(address))
        case "directory":
            db = ostraka.connect(address)
            return db.collection("bookings", Booking, key="seat", indexes=["guest"])
    raise ValueError(f"there is no store {name}")


bookings = open_store(os.environ["SERVICE_STORE"], os.environ["SERVICE_ADDRESS"])
app = FastAPI()

# As in the README, the routes declare no model for their answers.


@app.post("/bookings", response_model=None)
def book(booking: Booking) -> None:
    bookings.insert(booking)


@app.get("/bookings", response_model=None)
def find(guest: str) -> Any:
    return bookings.find(guest=guest)


@app.get("/bookings/{seat}", response_model=None)
def get(seat: int) -> Any:
    return bookings.get(seat)
