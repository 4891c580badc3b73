"""Makes the data directory of an embedded member with the installed version of Ostraka, like `make.py`.

python -m tests.process.stored.make_objects DIRECTORY
"""

import dataclasses
import os
import sys
import tempfile
import time
from pathlib import Path

import ostraka
from tests.process.stored.make import copy_data

CALLS_FOR_A_CHECKPOINT = 30


@dataclasses.dataclass
class Item:
    count: int
    tags: set[str]


class Shelf:
    items: dict[str, Item]

    def __init__(self) -> None:
        self.items = {}
        self.notes = 0

    def add(self, name: str, tag: str) -> int:
        item = self.items.setdefault(name, Item(0, set()))
        item.count += 1
        item.tags.add(tag)
        return item.count

    def note(self, text: str) -> None:
        self.notes += 1

    @ostraka.read
    def contents(self) -> tuple[dict[str, Item], int]:
        return self.items, self.notes


def main(directory: Path) -> None:
    """One call of `add` is in a checkpoint, and two are only in the journal."""
    shelf = ostraka.blocking.replicate(Shelf, name="shelf")
    with tempfile.TemporaryDirectory() as scratch:
        with ostraka.blocking.Node(shelf, name="n1", data_dir=os.path.join(scratch, "data")) as node:
            node.wait_until_ready()
            time.sleep(3)  # Until the member uses the newest formats.
            shelf.add("nails", "small")
            for _ in range(CALLS_FOR_A_CHECKPOINT):
                shelf.note("\0" * 10_000)
            shelf.add("nails", "steel")
            shelf.add("rope", "long")
        copy_data(Path(scratch, "data"), directory)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
