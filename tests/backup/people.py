"""A collection with a unique index, and the steps that follow its salvage."""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass
from pathlib import Path

import pytest

from ostraka.client import unique
from ostraka.errors import AlreadyExists, Refused

CITIES = "Bern", "Oslo", "Rome"
INDEXES = "city", unique("seat")


@dataclass
class Person:
    id: int
    city: str
    seat: int
    note: str = ""


def people_of(client, name="people", indexes=INDEXES):
    return client.collection(name, Person, key="id", indexes=indexes, values="exact")


def check_indexes(client):
    """Each lookup agrees with the rows, and no seat is given twice. Duplicates are corrected as their error says."""
    people, without_indexes = people_of(client), people_of(client, indexes=[])
    rows = [*without_indexes.scan()]
    owners = {row.seat: row for row in rows}
    if len(owners) < len(rows):
        with pytest.raises(Refused, match=r"can't have the same seat.*; correct this through a collection"):
            people.build_indexes()
        for row in rows:
            if owners[row.seat] != row:
                without_indexes.delete(row.id)
    rows = [*without_indexes.scan()]
    assert [*people.scan(index="city")] == sorted(rows, key=lambda row: row.city)
    assert [*people.scan(index="seat")] == sorted(rows, key=lambda row: row.seat)
    for row in rows:
        with pytest.raises(AlreadyExists):
            people.insert(Person(1000, row.city, row.seat))


def root_password(report):
    """The password in the file that a report of `ostraka recover` names, if any."""
    found = re.search(r"new password is in (.*)\.\n", report)
    return found and Path(*shlex.split(found[1])).read_text().strip()
