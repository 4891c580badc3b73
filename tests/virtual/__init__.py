"""Whole clusters of unchanged `ostraka serve`, in one process and in virtual time.

- `cluster`  what a test uses: nodes, clients, commands and faults;
- `inside`   the same for a test that needs the internals of the nodes, with `frames`, `calls` and `slow_disks`;
- `system`   the operating system below them;
- `real`     the same for real processes;
- `scenario` a seeded life of a cluster, against a plain model.
"""
