"""`ostraka` on a Python without functions that some builds lack. Used by test_other_pythons.py."""

from __future__ import annotations

import fcntl
import os
import re
import socket
import sys
import termios
import time

LACKING = {
    os: (
        r"RWF_|O_(CLOEXEC|DIRECT|DSYNC|NOATIME|PATH|TMPFILE)|posix_f|fdatasync|preadv|pwritev|sched_|getrandom|GRND_"
        r"|copy_file_range|sendfile|splice|SPLICE_|eventfd|EFD_|memfd_|MFD_|pidfd_|pipe2|timerfd|TFD_|unshare|setns"
    ),
    socket: r"TCP_(?!NODELAY)|SO_(REUSEPORT|INCOMING|PEER)|SOCK_(CLOEXEC|NONBLOCK)|AF_(?!INET|UNIX|UNSPEC)",
    fcntl: r"F_(?![GS]ET(FD|FL|LK)$|(RD|WR|UN)LCK$)",  # POSIX demands those that stay.
    termios: r"TIOC",
    time: r"CLOCK_(?!REALTIME|MONOTONIC$)",
}
"""Names that some builds lack: those of uv and conda are made for an old glibc, others for macOS or musl."""

for module, names in LACKING.items():
    for name in [name for name in vars(module) if re.match(names, name)]:
        delattr(module, name)

if __name__ == "__main__":
    from ostraka.cli.__main__ import main

    sys.exit(main())
