"""Whole clusters of `ostraka serve` in virtual time. Tests of signals, sockets and disks are in `tests/process`."""
