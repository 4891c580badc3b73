"""The table of all commands of `ostraka`, with their functions and their lines in the help."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

OPTIONS: Final = "`{path} <command> --help` shows the options of a command."
KEYSPACE_KINDS: Final = """\
There are two kinds of keyspaces:
- default: Each cluster has it, and commands without --keyspace use it. One consensus group holds all its keys.
- sharded: Several consensus groups hold its keys, and transactions may use keys of all of them.
"""
SYNONYMS: Final = (
    ("put", "set", "write"),
    ("get", "read"),
    ("del", "delete", "remove", "rm"),
    ("ls", "list"),
    ("add", "create"),
    ("serve", "start", "run"),
    ("byzantine", "pbft", "bft"),
    ("replication", "consensus"),
    ("safety", "fencing"),
)
"""Words that a user may try in place of each other, as the name of a command or a lab."""


def similar_names(wrong: str, names: Collection[str]) -> list[str]:
    """The names to suggest for an unknown word: those with the same meaning, or else with a similar spelling."""
    from difflib import get_close_matches  # Loaded only for errors.

    word = wrong.lower()
    synonyms = [name for words in SYNONYMS if word in words for name in words if name in names]
    return synonyms or get_close_matches(word, names, n=2)


class Command(NamedTuple):
    """A command without subcommands."""

    function: str  # A module of `ostraka.cli`, and a function that takes the arguments and returns the exit code.
    summary: str


class Group(NamedTuple):
    """A command whose first argument names another command."""

    summary: str
    commands: dict[str, Command | Group]
    arguments: str = " [options]"  # The end of the first line of the help.
    width: int = 11  # The width of the column of names.
    headings: Mapping[str, str] = {}  # The first command of each section of the help, with its heading.
    notes: str = OPTIONS  # The end of the help.
    runner: str = ""  # A function that runs each of the commands, and reports its errors.

    def usage(self, path: str) -> str:
        """The help. `path`: the words that call this group."""
        lines = [f"Usage: {path} <command>{self.arguments}"]
        for name, command in self.commands.items():
            if name in self.headings:
                lines += ["", f"{self.headings[name]}:"]
            elif len(lines) == 1:
                lines.append("")
            lines.append(f"  {name:{self.width}}{command.summary}")
        return "\n".join([*lines, "", self.notes.format(path=path), ""])


_COMMANDS: Final[dict[str, Command | Group]] = {
    "init": Command("init.command.run", "write certificates and configuration files for a secure cluster"),
    "serve": Command("serve.command.run", "run one member of a cluster; accepts etcd's flags"),
    "demo": Command("demo.command.main", "run a local cluster, and kill its leader to show a failover"),
    "put": Command("commands.data.kv.put", "set the value of a key"),
    "get": Command("commands.data.kv.get", "read a key or a range of keys"),
    "del": Command("commands.data.kv.delete", "delete a key or a range of keys"),
    "ls": Command("commands.data.ls.ls", "list keys as paths, like files in directories"),
    "rows": Command("commands.data.rows.rows", "list the collections, or print their rows as JSON Lines"),
    "txn": Command("commands.data.txn.txn", "execute a transaction with conditions"),
    "watch": Command("commands.data.watch.watch", "print each change of a key or a range of keys"),
    "export": Command("commands.data.json_lines.export_keys", "print keys and values as JSON Lines"),
    "import": Command("commands.data.json_lines.import_keys", "put keys and values from JSON Lines"),
    "undo": Command("commands.data.undo.undo", "return keys to an earlier time, or to their state in a backup"),
    "compaction": Command("commands.data.kv.compaction", "delete the history of keys before a revision"),
    "keyspace": Group(
        "create, list and show sharded keyspaces",
        {
            "create": Command("commands.admin.keyspace.create", "create a sharded keyspace"),
            "update": Command("commands.admin.keyspace.update", "change the replicas, or the zones of the leaders"),
            "delete": Command("commands.admin.keyspace.delete", "delete a sharded keyspace with all its keys"),
            "list": Command("commands.admin.keyspace.list_keyspaces", "list the sharded keyspaces"),
            "status": Command(
                "commands.admin.keyspace.status", "show the groups of a keyspace with their leaders, and its key ranges"
            ),
            "split": Command("commands.admin.keyspace.split", "split a key range in two"),
            "merge": Command("commands.admin.keyspace.merge", "merge two neighbouring key ranges of a group"),
            "move": Command("commands.admin.keyspace.move", "move a key range to another group"),
            "restore": Command("commands.admin.keyspace.restore", "put all keys of a backup into a keyspace"),
        },
        notes=f"{KEYSPACE_KINDS}\nExample:\n"
        "  ostraka keyspace create orders --sharded\n"
        f"  ostraka put --keyspace orders greeting hello\n\n{OPTIONS}",
    ),
    "bucket": Group(
        "create and use buckets, which both sides of a network partition can write",
        {
            "create": Command("commands.admin.bucket.create", "create a bucket"),
            "update": Command("commands.admin.bucket.update", "change the settings of a bucket while it is in use"),
            "list": Command("commands.admin.bucket.list_buckets", "list the buckets"),
            "delete": Command("commands.admin.bucket.delete", "delete a bucket with all its data"),
            "ring": Command("commands.admin.bucket.ring", "show or change the members that store the data of buckets"),
            "save": Command("commands.admin.bucket_backup.save", "save all values of a bucket to a file"),
            "restore": Command(
                "commands.admin.bucket_backup.restore", "put all values of a saved bucket into an empty one"
            ),
            "get": Command("commands.data.bucket_values.get", "read a value"),
            "scan": Command("commands.data.bucket_values.scan", "read all values"),
            "add": Command("commands.data.bucket_values.add", "add to a counter, or add elements to a set"),
            "remove": Command("commands.data.bucket_values.remove", "remove elements from a set"),
            "assign": Command("commands.data.bucket_values.assign", "replace the value of a register"),
            "enable": Command("commands.data.bucket_values.enable", "enable a flag"),
            "disable": Command("commands.data.bucket_values.disable", "disable a flag"),
            "del": Command("commands.data.bucket_values.delete", "delete a value, or a field of a map"),
        },
        headings={"create": "Buckets", "get": "Values"},
        notes="A bucket is a keyspace without a leader. With --available, both sides of a partition can write it.\n"
        "The option --field reads or changes a field of a map.\n\nExamples:\n"
        "  ostraka bucket create cart --type set --available\n"
        "  ostraka bucket add cart alice apple\n"
        f"  ostraka bucket add users alice 1 --field visits:counter\n\n{OPTIONS}",
    ),
    "lease": Group(
        "grant, renew, revoke and list leases",
        {
            "grant": Command(
                "commands.data.lease.grant", "create a lease; `ostraka put --lease ID` attaches keys to it"
            ),
            "revoke": Command("commands.data.lease.revoke", "end a lease, and delete its keys"),
            "timetolive": Command(
                "commands.data.lease.time_to_live", "show the remaining time of a lease, and its keys"
            ),
            "list": Command("commands.data.lease.list_all", "list all leases"),
            "keep-alive": Command(
                "commands.data.lease.keep_alive", "renew a lease repeatedly, until it has expired or until Ctrl-C"
            ),
        },
        width=12,
    ),
    "lock": Command("commands.data.locks.lock", "hold a lock while a command runs"),
    "elect": Command("commands.data.locks.elect", "be a candidate in a leader election, or observe it"),
    "saga": Command("commands.data.saga.saga", "list the runs of sagas, or show, cancel, retry or signal one"),
    "status": Command("commands.admin.status.status", "show the status of each endpoint"),
    "doctor": Command(
        "commands.admin.doctor.doctor", "find problems of a cluster, each with its cause and the next step"
    ),
    "dashboard": Command("commands.admin.dashboard.dashboard", "open the dashboard with a client's certificate"),
    "top": Command("commands.admin.callers.top", "list the heaviest callers, or the last slow requests"),
    "cap": Command("commands.admin.callers.cap", "limit the time that a user or an address may take"),
    "events": Command("commands.admin.events.events", "list the recent events of the cluster on one time line"),
    "members": Command("commands.admin.member.members", "list the members of the cluster"),
    "member": Group(
        "add, remove, replace, update or promote a member",
        {
            "add": Command(
                "commands.admin.member.add", "add a member; then start it with --initial-cluster-state existing"
            ),
            "remove": Command("commands.admin.member.remove", "remove a member permanently"),
            "replace": Command("commands.admin.member.replace", "swap a member of a PBFT cluster, or its key"),
            "update": Command("commands.admin.member.update", "change the peer URLs of a member"),
            "promote": Command(
                "commands.admin.member.promote", "turn a learner that has caught up into a voting member"
            ),
            "list": Command("commands.admin.member.members", "list the members"),
        },
        notes=f"{OPTIONS} With PBFT, f + 1 organisations run the same command,\n"
        "each with only its own member in --endpoints, and that member's key as --user-key.",
    ),
    "consent": Group(
        "list or withdraw the consents of a PBFT cluster's organisations",
        {
            "list": Command("commands.admin.consent.list_consents", "list the consents that wait for others"),
            "withdraw": Command("commands.admin.consent.withdraw", "withdraw a consent of your organisation"),
        },
        notes=OPTIONS,
    ),
    "nodes": Command("commands.admin.node.nodes", "list members and data nodes, with the replicas on them"),
    "node": Group(
        "move all replicas away from a node, remove it, or change its address",
        {
            "drain": Command("commands.admin.node.drain", "move all replicas of keyspaces away from a node"),
            "remove": Command("commands.admin.node.remove", "drain a data node, and remove it permanently"),
            "trim": Command("commands.admin.trim.trim", "drain and remove the nodes from a number on, for the chart"),
            "update": Command("commands.admin.member.update_node", "change the peer URLs of a member or data node"),
        },
    ),
    "defrag": Command("commands.admin.maintenance.defrag", "return the space of compacted data to the disks"),
    "alarm": Group(
        "list or clear the alarms that stop writes",
        {
            "list": Command("commands.admin.maintenance.list_alarms", "list the active alarms"),
            "disarm": Command("commands.admin.maintenance.disarm", "clear all alarms"),
        },
    ),
    "move-leader": Command("commands.admin.member.move_leader", "transfer the leadership to another member"),
    "backup": Group(
        "save, verify and restore a whole cluster, in a directory or in S3",
        {
            "save": Command("backup.commands.save", "save all keyspaces, buckets, replicated objects and users"),
            "list": Command("backup.commands.list_backups", "list the backups in a location, with their series"),
            "retire": Command("backup.commands.retire", "let restores ignore a series of backups, or delete it"),
            "verify": Command("backup.commands.verify", "check that a backup can be restored"),
            "restore": Command("backup.commands.restore", "restore a backup into a running new cluster of any size"),
            "start-empty": Command(
                "backup.empty_cluster.start_empty", "open an empty cluster that waits beside backups"
            ),
            "acknowledge": Command("backup.empty_cluster.acknowledge", "clear the finding of an automatic restore"),
        },
        arguments=" [LOCATION] [options]",
        notes=f"LOCATION is a directory, or s3://BUCKET/PREFIX.\n{OPTIONS}",
        runner="backup.commands.run",
        width=13,
    ),
    "snapshot": Group(
        "save, check and restore one keyspace, as a file in etcd's format",
        {
            "save": Command("commands.admin.snapshot.save", "save a backup of one member to a file"),
            "status": Command("commands.admin.snapshot.status", "check a backup, and show its revision, keys and size"),
            "restore": Command(
                "commands.admin.snapshot.restore",
                "create the data directory of a member of a new cluster from a backup",
            ),
        },
        arguments=" FILE [options]",
        notes="etcdutl 3.5 and later can restore these backups, and this command can restore backups of etcd.\n"
        + OPTIONS,
        runner="commands.admin.snapshot.run",
    ),
    "mirror": Group(
        "move in from a running etcd, or keep a standby of another cluster",
        {
            "follow": Command(
                "commands.admin.mirror.follow", "copy a source into a new cluster or keyspace, and follow its changes"
            ),
            "status": Command("commands.admin.mirror.status", "show the phase of a mirror, and its lag"),
            "switch": Command("commands.admin.mirror.switch", "stop the source's writes, and open the mirror"),
            "finish": Command("commands.admin.mirror.finish", "let copied leases expire, once the source is shut down"),
            "failover": Command("commands.admin.mirror.failover", "open a mirror whose source is lost"),
            "unfence": Command("commands.admin.mirror.unfence", "let a keyspace write again that a switch has stopped"),
        },
    ),
    "recover": Command(
        "commands.admin.recover.recover", "continue a cluster that has lost its majority, from the data that survives"
    ),
    "wal": Group(
        "check or print the write-ahead log of a member",
        {
            "verify": Command("commands.admin.wal.verify", "check the whole write-ahead log for damage"),
            "dump": Command("commands.admin.wal.dump", "print the records of the write-ahead log"),
        },
        arguments=" DIRECTORY",
        notes="DIRECTORY is the --data-dir of a member. Nothing in it is changed, and the member may be running.\n"
        + OPTIONS,
    ),
    "user": Group(
        "add, change and list users",
        {
            "add": Command("commands.admin.auth.add_user", "add a user"),
            "delete": Command("commands.admin.auth.delete_user", "delete a user"),
            "get": Command("commands.admin.auth.get_user", "show the roles of a user"),
            "list": Command("commands.admin.auth.list_users", "list all users"),
            "passwd": Command("commands.admin.auth.change_password", "change the password of a user"),
            "grant-role": Command("commands.admin.auth.grant_role", "give a role to a user"),
            "revoke-role": Command("commands.admin.auth.revoke_role", "take a role from a user"),
        },
        width=14,
    ),
    "role": Group(
        "add, change and list roles, with their permissions",
        {
            "add": Command("commands.admin.auth.add_role", "add a role"),
            "delete": Command("commands.admin.auth.delete_role", "delete a role, also from all users"),
            "get": Command("commands.admin.auth.get_role", "show the permissions of a role"),
            "list": Command("commands.admin.auth.list_roles", "list all roles"),
            "grant-permission": Command("commands.admin.auth.grant_permission", "allow a role to read or write keys"),
            "revoke-permission": Command("commands.admin.auth.revoke_permission", "take a permission from a role"),
        },
        width=20,
    ),
    "auth": Group(
        "require a login, or show if one is required",
        {
            "enable": Command(
                "commands.admin.auth.enable", "require a login for all requests; first add the user root"
            ),
            "disable": Command("commands.admin.auth.disable", "stop requiring a login"),
            "status": Command("commands.admin.auth.status", "show if a login is required"),
        },
    ),
    "keys": Group(
        "create the signing keys of a PBFT cluster",
        {
            "init": Command(
                "commands.admin.keys.init", "create a private key for each member, and cluster.pub with all public keys"
            ),
            "add": Command("commands.admin.keys.add", "create the keys of a new member"),
            "new": Command("commands.admin.keys.new", "create one key, for your own member or for a user"),
        },
        arguments="",
        runner="commands.admin.keys.run",
    ),
    "gateway": Command(
        "commands.admin.gateway.gateway", "serve etcd clients locally for a PBFT cluster, and verify its replies"
    ),
    "evidence": Command(
        "commands.admin.evidence.evidence", "list members of a PBFT cluster that are proven to be faulty"
    ),
    "check": Command("commands.tools.check.check", "check a recorded history of any database for consistency"),
    "bench": Group(
        "run a standard benchmark on a cluster",
        {
            "tpcc": Command(
                "commands.tools.bench.tpcc",
                "run TPC-C: the transactions of a wholesale supplier, on a sharded keyspace",
            ),
        },
    ),
    "simulate": Command("commands.tools.simulate.simulate", "test simulated clusters under faults, in virtual time"),
    "learn": Command("commands.tools.learn.learn", "open the six lessons with their labs, and the manual"),
    "lab": Command("commands.tools.lab.lab", "learn a concept of distributed systems, step by step"),
    "completion": Command("commands.tools.completion.completion", "print the completion script for bash, zsh or fish"),
}

TOP_LEVEL: Final = Group(
    "",
    _COMMANDS,
    width=13,
    headings={
        "init": "Servers",
        "put": "Keys and values",
        "lease": "Coordination",
        "status": "The cluster",
        "backup": "Backups and recovery",
        "user": "Users",
        "keys": "PBFT clusters",
        "check": "Tools",
    },
    notes="`ostraka <command> --help` shows the options of a command, `ostraka --version` the version.\n"
    "Exit codes: 0 done, 1 not done, 2 wrong usage, 3 outcome unknown: it may have been done, 130 interrupted.",
)
