"""Follows the advice of a damaged member to recover the cluster."""

from __future__ import annotations

from tests.server.machines import kill, ostraka


async def recover(first, *others, options=()):
    """Follow `RECOVER_ADVICE`, and start the new cluster. Returns the output of the command."""
    await kill(first, *others)
    old, first.directory = first.directory, first.directory.with_name("recovered")
    printed = await ostraka(
        "recover", old, *[each.directory for each in others], f"--data-dir={first.directory}", *options
    )
    await first.start()
    return printed
