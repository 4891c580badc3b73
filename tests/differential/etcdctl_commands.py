"""The commands of etcdctl that the differential test runs, in this order, with their usual options.

Each line of a text is a command. `{lease}`, `{member}` and other names stand for values that earlier commands printed.
"""

from __future__ import annotations

from typing import NamedTuple

ROOT = "root:secret"


class Command(NamedTuple):
    """One command of etcdctl."""

    words: str
    stdin: str = ""
    user: str = ROOT  # Only used while users must log in.
    until: str = ""  # The output after which the command is interrupted, for those that never end.
    since: tuple[int, int] = (3, 4)  # The first version of etcd that has the same checks as Ostraka.
    deliberate: str = ""  # A part of Ostraka's result that etcd's lacks: docs/start/coming_from.md has the reasons.


def lines(text: str, user: str = ROOT, since: tuple[int, int] = (3, 4)) -> list[Command]:
    return [Command(line.strip(), user=user, since=since) for line in text.splitlines() if line.strip()]


TXN = """\
value("k/a") = "1"
version("k/none") = "0"

put k/txn "two words"
get k/ --prefix
del k/b

put k/failed 1

"""

FAILED_TXN = """\
mod("k/a") > "999"


get k/a

"""

PREPARE_USERS = lines(
    """
    auth status
    auth enable
    user add root:secret
    user add root:secret
    user add ann:pass
    user add tom --new-user-password p
    user add cert --no-password
    role add reader
    role add reader
    role grant-permission reader readwrite k/ --prefix
    role grant-permission reader read open --from-key
    role grant-permission reader write one
    role grant-permission reader read a c
    role grant-permission none read a
    role get reader
    role get none
    user grant-role ann reader
    user grant-role ann none
    user grant-role none reader
    user get ann
    user get ann --detail
    user get none
    """,
    user="",
)

ENABLE_USERS = lines(
    """
    user grant-role root root
    auth enable
    """,
    user="",
)

KEYS = [
    *lines(
        """
        put k/a 1
        put k/a 1 --prev-kv
        put k/b 2 -w json
        put k/b --ignore-value
        put k/none --ignore-value
        put k/c 3 --lease=1234
        get k/a
        get k/a -w json
        get k/a -w fields
        get k/a -w table
        get k/a --hex
        get k/a --print-value-only
        get k/ --prefix --keys-only
        get k/ --prefix --count-only -w fields
        get k/ --prefix --limit=1 --order=DESCEND --sort-by=MODIFY
        get k/b --from-key
        get k/a k/b --consistency=s
        get k/a --rev=2
        get k/a --rev=1000
        get none
        """
    ),
    Command("put k/stdin", stdin="from stdin"),
    Command("txn", stdin=TXN),
    Command("txn --interactive", stdin=FAILED_TXN),
    Command("txn -w json", stdin=FAILED_TXN),
    Command("txn", stdin="nonsense\n\n\n\n"),
    Command("txn", stdin="\nput k/x 1\nput k/x 2\n\n\n"),
    Command("watch k/ --prefix --rev=2 --prev-kv", until="two words"),
    Command("watch k/a --rev=2 -w json", until="k"),
    Command("watch -i", stdin="watch k/a --rev=2\n", until="k/a"),
    Command("watch k/stdin --rev=2 -- sh -c 'echo $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY'", until="from stdin"),
    *lines(
        """
        del k/b
        del k/b
        del k/stdin --prev-kv
        del k/t k/u --range -w json
        compaction 4
        compaction 4
        compaction 1000
        compaction 5 --physical
        get k/a --rev=2
        """
    ),
    Command("watch k/a --rev=2"),
]

LEASES = lines(
    """
    lease grant 500
    put k/lease 1 --lease={lease}
    put k/lease --ignore-lease 2
    lease list
    lease timetolive {lease}
    lease timetolive {lease} --keys
    lease keep-alive {lease} --once
    lease revoke {lease}
    lease revoke {lease}
    lease timetolive {lease}
    lease keep-alive {lease} --once
    lease keep-alive {lease}
    lease list
    """
)

SHORT_LEASES = [
    Command("lease grant 0"),
    Command("lock k/lock echo locked"),
    Command("lock k/lock --ttl=20 false"),
    Command("lock k/lock", until="k/lock"),
    Command("elect k/leader me", until="me"),
]
"""These leave leases that expire during the test, and not at the same moment in both servers. So no list follows."""

ADMINISTRATION = lines(
    """
    endpoint health
    endpoint health -w json
    endpoint status
    endpoint status -w json
    endpoint status -w table
    endpoint hashkv
    member list
    member list -w table
    member list -w json
    member list -w fields
    member add n2 --learner --peer-urls=http://127.0.0.1:1
    member add n3 --peer-urls=http://127.0.0.1:1,http://127.0.0.1:2
    member update {member} --peer-urls={peer}
    member list
    member promote {new}
    member remove {new}
    member remove {new}
    move-leader 1234
    alarm list
    alarm disarm
    defrag
    snapshot save {directory}/backup.db
    snapshot status {directory}/backup.db
    snapshot status {directory}/backup.db -w json
    snapshot restore {directory}/backup.db --data-dir {directory}/restored
    """
)

LIMITED = [
    *lines(
        """
        put k/ann 1
        get k/ --prefix --keys-only
        get h
        get a b
        get a d
        put a 1
        put one 1
        get one
        put other 1
        get --prefix ''
        del k/ann
        del other
        user get ann
        user get root
        user list
        user add eve:p
        user passwd ann
        role get reader
        role get root
        role list
        auth disable
        lease grant 100
        lease list
        member list
        endpoint status
        endpoint health
        alarm list
        alarm disarm
        """,
        user="ann:pass",
    ),
    *lines(
        """
        auth status
        compaction 1
        endpoint hashkv
        endpoint hashkv --cluster
        defrag
        snapshot save {directory}/ann.db
        """,
        user="ann:pass",
        since=(3, 6),
    ),
    Command("endpoint hashkv --cluster", since=(3, 6)),
    Command("txn", stdin="\nput other 1\n\n\n", user="ann:pass"),
    Command("watch h", user="ann:pass"),
    Command("watch k/ --prefix --rev=6", user="ann:pass", until="k/"),
    Command("get k/a", user="ann:wrong"),
    Command("get k/a", user="none:p"),
    Command("get k/a", user="cert:"),
    Command("get k/a", user=""),
    Command("user list", user=""),
]

LIMITED_LOCKS = [
    Command("lock k/lock echo locked", user="ann:pass"),
    Command("lock other echo locked", user="ann:pass"),
]

CLEAN_UP_USERS = [
    Command("user passwd tom --interactive=false", stdin="changed"),
    Command("user add joe --interactive=false", stdin="p"),
    Command("get k/a", user="tom:changed"),
    *lines(
        """
        user list
        role list
        role revoke-permission reader one
        role revoke-permission reader one
        role revoke-permission reader k/ --prefix
        role revoke-permission reader a c
        role get reader
        user revoke-role ann reader
        user revoke-role ann reader
        user revoke-role root root
        user delete root
        user delete tom
        user delete tom
        role delete reader
        role delete reader
        role delete root
        auth disable
        """
    ),
    *lines(
        """
        auth disable
        user delete root
        auth enable
        """,
        user="",
    ),
]

NEW_IN_37 = [
    *lines(
        """
        get k/ --prefix --stream
        get k/ --prefix --keys-only --max-mod-rev=10
        downgrade validate 9.9
        downgrade validate nonsense
        """,
        since=(3, 7),
    ),
    Command("downgrade enable 3.6", since=(3, 7), deliberate="invalid downgrade target version"),
    Command("downgrade cancel", since=(3, 7), deliberate="no inflight downgrade job"),
]

OPTIONS = [
    *lines(
        """
        put a 1 -w json
        put a 1 -w fields
        put a 2 --prev-kv -w json
        put b 3 --command-timeout=5s --dial-timeout=3s
        put "" 1
        put x
        get "" --prefix
        get "" --from-key --sort-by=VALUE --order=ASCEND
        get "" --from-key --sort-by=VERSION
        get "" --from-key --sort-by=CREATE --order=DESCEND --keys-only
        get "" --from-key --sort-by=KEY --limit=1 -w json
        get a b c
        get
        get a --consistency=x
        get a --order=x
        get a --rev=-1
        get a --prefix --from-key
        get a -w x
        get a --print-value-only -w json
        get a --hex -w json
        get a --keys-only -w json
        get a --count-only -w json
        get a --count-only
        del a --from-key --prefix
        del a -w json --prev-kv
        del zz -w fields
        del
        put p1 1
        put p2 2
        del p --prefix --prev-kv
        del b --from-key
        compaction 8 -w json
        compaction x
        compaction
        compaction -- -1
        compaction 0
        lease grant x
        lease grant 9999999999999 -w json
        lease grant 100 -w json
        lease revoke zz
        lease revoke 1
        lease timetolive 1 -w json
        lease timetolive 1 --keys -w table
        lease list -w json
        lease grant -- -5
        lease keep-alive 1 --once -w json
        lock
        lock a -- sh -c 'exit 7'
        lock a --ttl=0 true
        lock a --ttl=x
        elect
        elect a
        elect a b c
        watch
        watch a --rev=x
        user add joe:p -w json
        user add sue:p -w fields
        user add ""
        user add :p
        user get joe -w json
        user get joe -w table
        user list -w json
        user list -w fields
        role add r -w json
        role grant-permission r readwrite a -w json
        role grant-permission r x a
        role grant-permission r read "" --prefix
        role grant-permission r read b a
        role grant-permission r read
        role get r -w json
        role get r -w table
        role get r
        role list -w json
        role revoke-permission r "" --prefix
        role revoke-permission r a -w json
        user grant-role joe r -w json
        user grant-role joe zzz
        user revoke-role joe r -w json
        user revoke-role joe r
        user revoke-role zzz r
        user delete joe -w json
        user delete sue
        role delete r -w json
        auth status -w json
        endpoint health --cluster
        endpoint health -w table
        endpoint health -w fields
        endpoint status --cluster
        endpoint status --cluster -w fields
        endpoint hashkv -w json
        endpoint hashkv -w table
        endpoint hashkv -w fields
        endpoint hashkv --rev=3000
        member add n4
        member add n4 --learner --peer-urls=nonsense
        member add "" --learner --peer-urls=http://127.0.0.1:2
        member remove {new} -w json
        member remove zz
        member remove 1
        member update 1 --peer-urls=http://127.0.0.1:3
        member promote 1
        member promote {member}
        move-leader zz
        move-leader {member}
        alarm list -w json
        alarm disarm -w json
        defrag --cluster
        defrag --command-timeout=10s
        snapshot save
        snapshot save {directory}/none/backup.db
        snapshot status {directory}/none.db
        snapshot status {directory}/backup.db -w table
        snapshot status {directory}/backup.db -w fields
        completion bash
        version
        help
        nonsense
        make-mirror
        check perf --load=x
        check datascale --load=x
        check datascale --auto-compact --auto-defrag
        """
    ),
    Command("user add tim:"),
    Command("user delete tim"),
]
"""Further options and wrong arguments."""

NEW_VOTER = Command(
    "member add n5 --peer-urls=http://127.0.0.1:5", since=(3, 7), deliberate="added as learner to cluster"
)
"""The last command, because in etcd it ends the quorum. Older versions of etcdctl don't print if it is a learner."""


def script(authenticates: bool, with_options: bool) -> list[Command]:
    """All commands, in the order in which they run."""
    data, options = [*KEYS, *LEASES, *ADMINISTRATION, *NEW_IN_37], OPTIONS if with_options else []
    if not authenticates:
        return [*PREPARE_USERS, *data, *options, *SHORT_LEASES, NEW_VOTER]
    with_users = [*data, *LIMITED, *options, *SHORT_LEASES, *LIMITED_LOCKS]
    return [*PREPARE_USERS, *ENABLE_USERS, *with_users, *CLEAN_UP_USERS, NEW_VOTER]
