"""The entry point of the `ostraka` command: imports and runs the function of the given subcommand."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from io import TextIOWrapper

Command = Callable[[Sequence[str]], int]
INTERRUPTED = 130  # The exit code after Ctrl-C, as in shells.

USAGE = """\
Usage: ostraka <command> [options]

  serve        run one member of a cluster; accepts etcd's flags
  demo         run a local cluster, and kill its leader to show a failover
  put          set the value of a key
  get          read a key or a range of keys
  del          delete a key or a range of keys
  ls           list keys as paths, like files in directories
  txn          execute a transaction with conditions
  compaction   delete the history of keys before a revision
  keyspace     create, list and show sharded keyspaces
  bucket       create and use buckets, which both sides of a network partition can write
  watch        print each change of a key or a range of keys
  lease        grant, renew, revoke and list leases
  lock         hold a lock while a command runs
  elect        be a candidate in a leader election, or observe it
  user         add, change and list users
  role         add, change and list roles, with their permissions
  auth         require a login, or show if one is required
  status       show the status of each endpoint
  members      list the members of the cluster
  member       add, remove, update or promote a member
  move-leader  transfer the leadership to another member
  snapshot     save, check and restore backups
  recover      continue a cluster that has lost its majority, from the data that survives
  gateway      serve etcd clients locally for a PBFT cluster, and verify its replies
  keys         create the signing keys of a PBFT cluster
  doctor       find problems of a cluster, each with its cause and the next step
  wal          check or print the write-ahead log of a member
  evidence     list members of a PBFT cluster that are proven to be faulty
  check        check a recorded history of any database for consistency
  bench        run a standard benchmark on a cluster
  simulate     test simulated clusters under faults, in virtual time
  lab          learn a concept of distributed systems, step by step

`ostraka <command> --help` shows the options of a command, `ostraka --version` the version.
Exit codes: 0 done, 1 not done, 2 wrong usage, 3 outcome unknown: it may have been done, 130 interrupted.
"""


FUNCTIONS = {
    "serve": "serve.run",
    "demo": "demo.main",
    "put": "kv.put",
    "get": "kv.get",
    "del": "kv.delete",
    "compaction": "kv.compaction",
    "user": "auth.user",
    "role": "auth.role",
    "auth": "auth.auth",
    "status": "status.status",
    "members": "member.members",
    "member": "member.member",
    "move-leader": "member.move_leader",
    "txn": "txn.txn",
    "keyspace": "keyspace.keyspace",
    "bucket": "bucket.bucket",
    "ls": "ls.ls",
    "watch": "watch.watch",
    "lease": "lease.lease",
    "lock": "locks.lock",
    "elect": "locks.elect",
    "snapshot": "snapshot.snapshot",
    "recover": "recover.recover",
    "gateway": "gateway.gateway",
    "keys": "keys.keys",
    "doctor": "doctor.doctor",
    "evidence": "evidence.evidence",
    "wal": "wal.wal",
    "check": "check.check",
    "bench": "bench.bench",
    "simulate": "simulate.simulate",
    "lab": "lab.lab",
}
"""For each command: its module in `ostraka.cli`, and its function."""


def _find_command(name: str) -> Command | None:
    """Import the function of a command. None if there is no such command."""
    if name not in FUNCTIONS:
        return None
    module, function = FUNCTIONS[name].split(".")
    found: Command = getattr(import_module(f"ostraka.cli.{module}"), function)
    return found


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line. Returns the exit code."""
    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # Not every terminal has all characters.
    if isinstance(sys.stdin, TextIOWrapper):
        sys.stdin.reconfigure(encoding="utf-8", errors="surrogateescape")
    try:
        try:
            return _run(list(sys.argv[1:] if arguments is None else arguments))
        finally:
            if sys.stdout is not None:
                sys.stdout.flush()
    except KeyboardInterrupt:
        return INTERRUPTED
    except ModuleNotFoundError as error:
        if error.name != "rocksdict":
            raise
        print(f"ostraka: {error}", file=sys.stderr)
        return 1
    except BrokenPipeError:
        # The reader has closed the pipe. Without this, Python would fail to flush the output at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1


def _run(words: list[str]) -> int:
    if not words or words[0] in ("-h", "--help", "help"):
        print(USAGE, end="")
        return 0 if words else 2
    if words[0] in ("--version", "version"):
        import ostraka

        print(f"ostraka {ostraka.__version__}{', compiled' if ostraka.is_compiled() else ''}")
        return 0
    command = _find_command(words[0])
    if command is None:
        print(f"ostraka: there is no command {words[0]!r}; see ostraka --help", file=sys.stderr)
        return 2
    return command(words[1:])


if __name__ == "__main__":
    sys.exit(main())
