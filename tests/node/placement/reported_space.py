"""The size and the room that a node reports to the planner."""

from ostraka.server.tasks.disk_space import DiskSpaceMonitor


def report_space(monkeypatch, node, space):
    """From its next check of the disk on, the node reports the result of `space`."""
    measure = DiskSpaceMonitor._space

    def report(monitor, headroom):
        return space() if monitor._member is node.member else measure(monitor, headroom)

    monkeypatch.setattr(DiskSpaceMonitor, "_space", report)
