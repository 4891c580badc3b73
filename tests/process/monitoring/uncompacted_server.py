"""`ostraka` whose table is compacted only on request, as if the machine were very busy. Used by test_alerts.py.

The server counts the live data after each flush with deletions, and not only after many deletions.
"""

from __future__ import annotations

import sys

from ostraka.server.tasks.disk_space import DiskSpaceMonitor
from ostraka.storage.rocks import live_data
from ostraka.storage.rocks import store as rocks_store

make_options = rocks_store.tuned


def without_compactions(*arguments, **settings):
    common, history, index_log = make_options(*arguments, **settings)
    common.set_disable_auto_compactions(True)
    history.set_disable_auto_compactions(True)
    return common, history, index_log


rocks_store.tuned = without_compactions
live_data.TOMBSTONES_PER_COUNT = 0
DiskSpaceMonitor._return_space = lambda monitor, compacted: None

if __name__ == "__main__":
    from ostraka.cli.__main__ import main

    sys.exit(main())
