"""The memory allocator of the C library, tuned for large messages.

By default, glibc returns a freed large block to the system. Each new block then consists of new pages, which the kernel
must clear first. That takes longer than everything else that a member does with a large message.
"""

from __future__ import annotations

from typing import Final

from ostraka.system.c_library import c_function

MAX_REUSED_BLOCK: Final = 32 << 20  # Maximum size in bytes of a block that the process keeps for reuse: glibc's limit.
MAX_UNUSED_BYTES: Final = 32 << 20  # Above this size, unused memory at the heap's end is returned to the system.
_TRIM_THRESHOLD: Final = -1  # glibc's numbers of the two parameters.
_MMAP_THRESHOLD: Final = -3


def reuse_large_blocks() -> None:
    """Keep freed memory in this process, up to a limit. This has no effect with C libraries other than glibc."""
    set_parameter = c_function("mallopt")
    if set_parameter is not None:
        set_parameter(_MMAP_THRESHOLD, MAX_REUSED_BLOCK)
        set_parameter(_TRIM_THRESHOLD, MAX_UNUSED_BYTES)


def release_unused_memory() -> None:
    """Return all freed memory to the system now. This has no effect with C libraries other than glibc."""
    trim = c_function("malloc_trim")
    if trim is not None:
        trim(0)
