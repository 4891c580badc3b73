"""A program that inserts and deletes rows until its input ends.

python writer.py ENDPOINT KEYSPACE SEED
"""

import select
import sys
from contextlib import suppress
from dataclasses import dataclass
from random import Random

from ostraka.client import Client, unique
from ostraka.errors import AlreadyExists

IDS = 32


@dataclass
class User:
    id: int
    city: str
    email: str


def write(users, rng):
    number = rng.randrange(IDS)
    action = rng.choice(["insert"] * 6 + ["delete", "delete_many"])
    if action == "insert":
        with suppress(AlreadyExists):
            users.insert(User(number, str(rng.randrange(2)), str(rng.randrange(2 * IDS))))
    elif action == "delete_many":
        users.delete_many(index="email", start=str(number), end=f"{number}5")
    else:
        users.delete(number)


def main(endpoint, keyspace, seed):
    rng = Random(seed)
    with Client(endpoint, keyspace=keyspace) as client:
        users = client.collection("orders", User, key="id", indexes=[unique("email")], values="exact")
        write(users, rng)
        print("started", flush=True)
        while not select.select([sys.stdin], [], [], 0)[0]:
            write(users, rng)


if __name__ == "__main__":
    main(*sys.argv[1:])
