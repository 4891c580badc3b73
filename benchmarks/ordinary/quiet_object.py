"""A program with a large replicated object, which it calls rarely. Its argument is a data directory.

The measured build's Python runs it. It pauses before and after its calls: it prints a line, and waits for one.
"""

import asyncio
import sys

import ostraka

RECORDS = 20_000
CALLS = 2
INTERVAL = 12  # Seconds.


class Accounts:
    def __init__(self) -> None:
        self.records: dict[str, dict[str, str]] = {}

    def add(self, first: int, count: int) -> None:
        for number in range(first, first + count):
            self.records[f"account-{number}"] = {"name": f"Customer {number}", "email": f"c{number}@example.com"}


async def main(directory: str) -> None:
    accounts = ostraka.replicate(Accounts)
    async with ostraka.Node(accounts, data_dir=directory, timeout=60):
        await accounts.add(0, RECORDS)

    # After a restart, no work for the first records is left.
    accounts = ostraka.replicate(Accounts)
    async with ostraka.Node(accounts, data_dir=directory) as node:
        await node.wait_until_ready()
        await asyncio.to_thread(input, "ready\n")
        for number in range(CALLS):
            await accounts.add(RECORDS + number, 1)
            await asyncio.sleep(INTERVAL)
        await asyncio.to_thread(input, "done\n")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
