"""The database's errors, with etcd's codes and exact messages: clients recognise an error by its text.

Replies are stored and compared between members, so a text must not change.
"""

from __future__ import annotations

from ostraka.database.commands import Code, Failure
from ostraka.database.features import Feature
from ostraka.model import refusal_texts

EMPTY_KEY = Failure(Code.INVALID_ARGUMENT, "etcdserver: key is not provided")
KEY_NOT_FOUND = Failure(Code.INVALID_ARGUMENT, refusal_texts.KEY_NOT_FOUND)
VALUE_PROVIDED = Failure(Code.INVALID_ARGUMENT, "etcdserver: value is provided")
LEASE_PROVIDED = Failure(Code.INVALID_ARGUMENT, "etcdserver: lease is provided")
INVALID_SORT_OPTION = Failure(Code.INVALID_ARGUMENT, "etcdserver: invalid sort option")
TOO_MANY_OPERATIONS = Failure(Code.INVALID_ARGUMENT, refusal_texts.TOO_MANY_OPERATIONS)
DUPLICATE_KEY = Failure(Code.INVALID_ARGUMENT, refusal_texts.DUPLICATE_KEY)
LEASE_NOT_FOUND = Failure(Code.NOT_FOUND, refusal_texts.LEASE_NOT_FOUND)
LEASE_EXISTS = Failure(Code.FAILED_PRECONDITION, refusal_texts.LEASE_EXISTS)
LEASE_TTL_TOO_LARGE = Failure(Code.OUT_OF_RANGE, "etcdserver: too large lease TTL")
COMPACTED = Failure(Code.OUT_OF_RANGE, refusal_texts.COMPACTED)
MEMBER_NOT_FOUND = Failure(Code.NOT_FOUND, "etcdserver: member not found")
MEMBER_EXISTS = Failure(Code.FAILED_PRECONDITION, "etcdserver: member ID already exist")
PEER_URLS_EXIST = Failure(Code.FAILED_PRECONDITION, "etcdserver: Peer URLs already exists")
FUTURE_REVISION = Failure(Code.OUT_OF_RANGE, refusal_texts.FUTURE_REVISION)
NO_SPACE = Failure(Code.RESOURCE_EXHAUSTED, refusal_texts.NO_SPACE)
TOO_MANY_REQUESTS = Failure(Code.RESOURCE_EXHAUSTED, refusal_texts.TOO_MANY_REQUESTS)
CORRUPT = Failure(Code.DATA_LOSS, "etcdserver: corrupt cluster")

AUTH_NOT_ENABLED = Failure(Code.FAILED_PRECONDITION, refusal_texts.AUTH_NOT_ENABLED)
ROOT_USER_MISSING = Failure(Code.FAILED_PRECONDITION, "etcdserver: root user does not exist")
ROOT_ROLE_MISSING = Failure(Code.FAILED_PRECONDITION, refusal_texts.ROOT_ROLE_MISSING)
USER_EXISTS = Failure(Code.FAILED_PRECONDITION, "etcdserver: user name already exists")
USER_EMPTY = Failure(Code.INVALID_ARGUMENT, refusal_texts.USER_EMPTY)
USER_NOT_FOUND = Failure(Code.FAILED_PRECONDITION, "etcdserver: user name not found")
ROLE_EXISTS = Failure(Code.FAILED_PRECONDITION, "etcdserver: role name already exists")
ROLE_EMPTY = Failure(Code.INVALID_ARGUMENT, "etcdserver: role name is empty")
ROLE_NOT_FOUND = Failure(Code.FAILED_PRECONDITION, "etcdserver: role name not found")
ROLE_NOT_GRANTED = Failure(Code.FAILED_PRECONDITION, "etcdserver: role is not granted to the user")
PERMISSION_MISSING = Failure(Code.INVALID_ARGUMENT, "etcdserver: permission not given")
PERMISSION_NOT_GRANTED = Failure(Code.FAILED_PRECONDITION, "etcdserver: permission is not granted to the role")
PERMISSION_DENIED = Failure(Code.PERMISSION_DENIED, refusal_texts.PERMISSION_DENIED)
INVALID_AUTH_MANAGEMENT = Failure(Code.INVALID_ARGUMENT, "etcdserver: invalid auth management")
AUTH_OLD_REVISION = Failure(Code.INVALID_ARGUMENT, refusal_texts.AUTH_OLD_REVISION)

# Ostraka's own errors: etcd has no sessions and no registered disks, and treats unknown comparisons as known ones.
INVALID_COMPARISON = Failure(
    Code.INVALID_ARGUMENT,
    "ostraka: a comparison has an unknown target or result, or a value that is not of its target",
)
RESULTS_TOO_LARGE = Failure(
    Code.RESOURCE_EXHAUSTED,
    "ostraka: the results of this request would have more than 64 MiB: divide it, or ask with a limit or without "
    "prev_kv; nothing was done",
)
READS_TOO_MANY = Failure(
    Code.RESOURCE_EXHAUSTED,
    "ostraka: this request would read more than 4 million keys: divide it, or use smaller ranges; nothing was done",
)
DELETES_TOO_MUCH = Failure(
    Code.RESOURCE_EXHAUSTED,
    "ostraka: this request would delete more than 16 MiB of long keys: delete smaller ranges first; nothing was done",
)
RESULTS_OMITTED = Failure(
    Code.RESOURCE_EXHAUSTED,
    "ostraka: the request was executed, but its results are too large to be returned: read the data in smaller parts",
    outcome_unknown=True,
)
UNKNOWN_COMMAND = Failure(
    Code.UNIMPLEMENTED, "ostraka: the payload is no command that this version knows; nothing was done"
)
WRONG_DISK = Failure(
    Code.FAILED_PRECONDITION,
    "ostraka: another disk is registered for this member; give it back its own data directory, or add a new member",
)
NOT_THE_MEMBER_ITSELF = Failure(Code.PERMISSION_DENIED, refusal_texts.NOT_THE_MEMBER_ITSELF)
NEEDS_CONSENT = Failure(
    Code.UNAVAILABLE,
    "ostraka: with PBFT, this needs the consent of f + 1 voters: send the same request to another one within five "
    "minutes; nothing was done yet",
)
NOT_WITH_PBFT = Failure(
    Code.UNIMPLEMENTED,
    "ostraka: PBFT clusters refuse this command, since it trusts a single member; use Raft or Multi-Paxos; nothing was "
    "done",
)
RECORD_TOO_LARGE = Failure(
    Code.INVALID_ARGUMENT, "ostraka: a member's name and URLs may have at most 8 KiB: shorten them; nothing was done"
)
REMOVED = Failure(Code.FAILED_PRECONDITION, "ostraka: this member was removed from the cluster, for ever")
SESSION_ID_TAKEN = Failure(Code.UNAVAILABLE, "ostraka: no session was begun; try again")
REQUEST_NOT_NUMBERED = Failure(
    Code.INVALID_ARGUMENT, "ostraka: a session's requests are numbered from 1; nothing was done"
)
SESSION_UNKNOWN = Failure(
    Code.UNAVAILABLE,
    refusal_texts.SESSION_UNKNOWN,
    outcome_unknown=True,
)
SESSION_KEY_MISMATCH = Failure(Code.PERMISSION_DENIED, refusal_texts.SESSION_KEY_MISMATCH)
SIGNED_WITHOUT_SESSION = Failure(
    Code.INVALID_ARGUMENT,
    "ostraka: a signed request belongs to a session, or whoever has seen it could have it executed again",
)
REPLY_DISCARDED = Failure(
    Code.UNAVAILABLE,
    refusal_texts.REPLY_DISCARDED,
    outcome_unknown=True,
)
POSITION_TAKEN = Failure(Code.FAILED_PRECONDITION, refusal_texts.POSITION_TAKEN)
REPLY_OF_ANOTHER_USER = Failure(
    Code.PERMISSION_DENIED,
    "ostraka: another user, or nobody, has sent this request before, so its reply is not shown: the request may have "
    "been executed; read the data to find out",
    outcome_unknown=True,
)
TOO_MANY_ALARMS = Failure(
    Code.RESOURCE_EXHAUSTED, "ostraka: there are too many alarms: clear some with `etcdctl alarm disarm`"
)
NO_PASSWORDS_WITH_PBFT = Failure(
    Code.UNIMPLEMENTED,
    "ostraka: with PBFT, a user is a public key, since a faulty member could misuse a password: see `ostraka user add "
    "--public-key`, and sign calls with --user-key or through `ostraka gateway`; nothing was done",
)
NEEDS_MEMBER_KEY = Failure(
    Code.FAILED_PRECONDITION,
    "ostraka: with PBFT, f + 1 organisations change users and roles together: run the `ostraka` command with "
    "--cluster-keys, and with the key of your voting member as --user-key; nothing was done",
)
CONSENT_RECORDED = Failure(
    Code.FAILED_PRECONDITION,
    "ostraka: your consent is recorded; the change is made once f + 1 organisations have run the same command within "
    "an hour",
)
NO_SUCH_CONSENT = Failure(
    Code.NOT_FOUND,
    "ostraka: the member with this key has no such consent: it has expired, or f + 1 organisations have agreed; see "
    "`ostraka consent list`; nothing was done",
)
IMPOSSIBLE_CHANGE = Failure(
    Code.FAILED_PRECONDITION,
    "ostraka: the present members don't allow this change: see `ostraka members`; nothing was done",
)
CONSENT_NOT_NEEDED = Failure(
    Code.FAILED_PRECONDITION,
    "ostraka: your consent was not recorded, since others have made this change within the last hour: if it has been "
    "reversed since, run the command again; nothing was done",
)
KEY_OF_ANOTHER_USER = Failure(
    Code.FAILED_PRECONDITION, "ostraka: another user has this key: make one with `ostraka keys new`; nothing was done"
)
USER_CHANGE_TOO_LARGE = Failure(
    Code.INVALID_ARGUMENT, "ostraka: with PBFT, a change of users or roles may have at most 8 KiB; nothing was done"
)
NO_USERS_YET = Feature.USERS.too_early()
NO_TRANSACTIONS_YET = Feature.TRANSACTIONS.too_early()
SNAPSHOT_COMPACTED = Failure(
    Code.ABORTED,
    "ostraka: the transaction's revision was compacted or precedes a restore, so it was not executed: run it again",
)


def conflict(key: bytes) -> Failure:
    return Failure(
        Code.ABORTED,
        f"ostraka: the key {key[:64]!r} was changed after this transaction had read it; the transaction was not "
        "executed: run it again",
    )


def not_a_number(key: bytes) -> Failure:
    return Failure(
        Code.FAILED_PRECONDITION,
        f"ostraka: can't add to the key {key[:64]!r}: its value and the sum must be whole numbers of 64 bits, in "
        "decimal digits; nothing was done",
    )


CODE_CHANGES = Failure(Code.UNAVAILABLE, f"{refusal_texts.NOT_EXECUTED}the replicated objects change to another code")
