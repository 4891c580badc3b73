"""The program of an additional process of `ostraka serve --processes`: see `processes`."""

from __future__ import annotations

import gc
import os
import pickle
import sys
import threading

from ostraka import __version__
from ostraka.server.basics import logs
from ostraka.server.joining.bootstrap import JoinInfo
from ostraka.server.process.main import serve


def main() -> int:
    """Run a data node with the configuration that the first process sends on the lifeline socket.

    The command line has the version, the node's name, and the file descriptor of that socket.
    """
    if sys.argv[1:2] != [__version__]:
        sys.stderr.write(f"Ostraka {__version__} was installed while the server ran: restart the server\n")
        return 1
    gc.disable()
    lifeline = int(sys.argv[3])
    os.set_inheritable(lifeline, False)
    with open(lifeline, "rb", closefd=False) as description:
        config, joined, make_dashboard = pickle.load(description)
    threading.Thread(target=_end_with_first_process, args=[lifeline], daemon=True).start()
    os.environ.pop("NOTIFY_SOCKET", None)  # Only the first process reports to systemd.
    logs.start(config.log_level, config.log_format, config.log_outputs, config.log_rotation)

    async def join() -> JoinInfo:
        assert isinstance(joined, JoinInfo), "the first process has seen that the directory is new"
        return joined

    return serve(config, (), make_dashboard, join)


def _end_with_first_process(lifeline: int) -> None:
    os.read(lifeline, 1)
    os._exit(1)  # A crash is safe. An orderly stop would keep the ports from the next server.


if __name__ == "__main__":
    sys.exit(main())
