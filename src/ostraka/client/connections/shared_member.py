"""The process that runs a shared member, for the errors of calls that it does not answer.

Any process of a program may have taken the member, also a shell that its user then suspends.
"""

from __future__ import annotations

import os
from contextlib import suppress

from ostraka.transport.urls import SOCKET, UNIX, WORKERS_LOCK


def describe_process(endpoint: str) -> str:
    """The process behind an endpoint, to be appended to an error. "" unless another process has a shared member."""
    if not endpoint.startswith(UNIX) or os.path.basename(endpoint) != SOCKET:
        return ""
    try:
        with open(endpoint.removeprefix(UNIX).removesuffix(SOCKET) + WORKERS_LOCK, "rb") as lock:
            process = int(lock.read().partition(b" ")[0])
        os.getpgid(process)  # It fails if the process has ended.
    except (OSError, ValueError, OverflowError):
        return ""
    if process == os.getpid():
        return ""
    text = f"; the member runs in process {process}"
    with suppress(OSError), open(f"/proc/{process}/stat", encoding="utf-8", errors="replace") as status:
        name, _, state = status.read().partition("(")[2].rpartition(") ")
        text += f" ({name})"
        if state.startswith(("T", "t")):
            text += f", which is suspended (end it, or continue it with `kill -CONT {process}`)"
    return text
