"""The time limit of all recipes, and `commit` for transactions that must be executed once."""

from __future__ import annotations

import asyncio
from typing import Final

from ostraka.client import AsyncClient, Txn, TxnResult
from ostraka.errors import NoSpace, NotExecuted, OutcomeUnknown

WAIT_TIMEOUT: Final = 60.0
"""Default limit for each wait of a recipe, in seconds."""
RETRY_PAUSE: Final = 0.1  # Seconds before a failed transaction is repeated.


async def commit(client: AsyncClient, txn: Txn, within: float = WAIT_TIMEOUT) -> tuple[TxnResult, bool]:
    """Execute a transaction whose comparisons allow only one execution, and repeat it if its outcome is unknown.

    Returns the result of the last attempt, and True if an earlier one may have been executed. Raises OutcomeUnknown if
    there is no answer for `within` seconds.
    """
    unknown: OutcomeUnknown | None = None
    loop = asyncio.get_running_loop()
    deadline = loop.time() + within
    while True:
        try:
            return await client.commit(txn), unknown is not None
        except NoSpace:  # Repetitions would be refused, too.
            raise
        except OutcomeUnknown as error:
            unknown = error
        except NotExecuted:
            if unknown is None:
                raise
        if loop.time() >= deadline or client._calls.endpoints.closed:
            raise unknown
        await asyncio.sleep(RETRY_PAUSE)
