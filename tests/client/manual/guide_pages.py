"""The pages whose examples of the client are run."""

from __future__ import annotations

PAGES = (
    "README.md",
    "docs/use/client.md",
    "docs/use/transactions.md",
    "docs/reference/client.md",
    "docs/reference/collections.md",
    "docs/reference/follow.md",
    "docs/start/consistency.md",
    "docs/start/distributed_transactions.md",
    "docs/use/reads.md",
    "docs/use/recipes.md",
    "docs/reference/recipes.md",
    "docs/use/sagas.md",
    "docs/reference/selections.md",
)
COLLECTIONS_GUIDE = "docs/use/collections.md"  # Its examples are the steps of one program.
