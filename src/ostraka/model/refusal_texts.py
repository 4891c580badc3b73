"""The texts of errors on which code branches. Servers write them, and clients look for them.

Released clients have these texts built in, so none may change, not even by a word. Add advice after a part, or in the
trailer `ostraka-detail`. A text that only explains an error stays with the code that writes it.

Evidence: tests/releases/test_refusal_texts.py.
"""

from typing import Final

# Whole messages of etcd.
NO_LEADER: Final = "etcdserver: no leader"
LEADER_CHANGED: Final = "etcdserver: leader changed"
UNHEALTHY: Final = "etcdserver: unhealthy cluster"
NOT_LEADER: Final = "etcdserver: not leader"
NOT_FOR_LEARNERS: Final = "etcdserver: rpc not supported for learner"
NOT_PRIMARY_LESSOR: Final = "etcdserver: not a primary lessor"
BARE_NOT_PRIMARY_LESSOR: Final = "lease: not a primary lessor"
TOO_MANY_REQUESTS: Final = "etcdserver: too many requests"
TOO_LARGE: Final = "etcdserver: request is too large"
NO_SPACE: Final = "etcdserver: mvcc: database space exceeded"
COMPACTED: Final = "etcdserver: mvcc: required revision has been compacted"
FUTURE_REVISION: Final = "etcdserver: mvcc: required revision is a future revision"
KEY_NOT_FOUND: Final = "etcdserver: key not found"
DUPLICATE_KEY: Final = "etcdserver: duplicate key given in txn request"
TOO_MANY_OPERATIONS: Final = "etcdserver: too many operations in txn request"
LEASE_NOT_FOUND: Final = "etcdserver: requested lease not found"
LEASE_EXISTS: Final = "etcdserver: lease already exists"
AUTH_NOT_ENABLED: Final = "etcdserver: authentication is not enabled"
ROOT_ROLE_MISSING: Final = "etcdserver: root user does not have root role"
PERMISSION_DENIED: Final = "etcdserver: permission denied"
USER_EMPTY: Final = "etcdserver: user name is empty"
INVALID_TOKEN: Final = "etcdserver: invalid auth token"
AUTH_OLD_REVISION: Final = "etcdserver: revision of auth store is old"
BARE_AUTH_OLD_REVISION: Final = "auth: revision in header is old"  # The same in etcd 3.5.1. (etcd#13300)
AUTH_FAILED: Final = "etcdserver: authentication failed, invalid user ID or password"
USER_HAS_NO_PASSWORD: Final = "auth: authentication failed, password was given for no password user"

# Whole messages of Ostraka.
SESSION_UNKNOWN: Final = (
    "ostraka: no such session, or it was evicted: the request may have been executed before; begin a new session"
)
REPLY_DISCARDED: Final = "ostraka: the reply to this request is no longer kept: it may have been executed before"
POSITION_TAKEN: Final = "ostraka: the session has gone on without this request, so begin a new one; nothing was done"
SESSION_KEY_MISMATCH: Final = "ostraka: this session began with another key than the request is signed with"

# Parts of etcd's and gRPC's messages.
ETCD_PREFIX: Final = "etcdserver: "
UNKNOWN_SERVICE: Final = "unknown service"
UNKNOWN_METHOD: Final = "unknown method"
LARGER_THAN_MAX: Final = " larger than max "
MESSAGE_TOO_LARGE: Final = f"grpc: received message{LARGER_THAN_MAX}"
MALFORMED_REQUEST: Final = "grpc: error unmarshalling request"

# Parts of Ostraka's messages. Many messages have one of the first three.
PREFIX: Final = "ostraka: "
NOT_EXECUTED: Final = "ostraka: not executed: "  # Begins a refusal after which a client may try again.
NOTHING_DONE: Final = "; nothing was done"  # Ends a refusal.
TOO_MUCH_INCOMPLETE: Final = "the connection's incomplete messages have more than"
SUSPENDED: Final = "this node has suspended its service"
NO_NEWER_STATE: Final = "this member can't get a newer state"
NUMBER_USED: Final = "the session has used this ostraka-request for another method"  # A fence has succeeded.
COMMIT_NEEDS_SESSION: Final = "a commit in the default one needs a session"  # The commit's id needs no fence.
RESULT_LOST: Final = "the transaction was executed, but its last read could not be answered: read the data again"
NO_SESSIONS_YET: Final = "a sharded keyspace has leases, locks and sessions once all members are upgraded"
NO_KEYSPACE: Final = "there is no sharded keyspace"
NO_BUCKET: Final = "there is no bucket"
NAME_TAKEN: Final = "exists already"
RING_HAS_CHANGE: Final = "the ring has this change already"
NOT_NEW: Final = "a mirror or a restore needs a new cluster, but this one has had data or users: start one"
CHANGED_ARGUMENT: Final = "an argument would arrive changed: annotate it with exact classes, and give times in UTC"
ASK_ANOTHER_MEMBER: Final = (
    "ostraka: members may lie, so more of them than could must be asked for this: ask another one the same, soon"
)
CONSENT_IS_LOGGED: Final = f"{ASK_ANOTHER_MEMBER}; its consent lasts 24 hours"
NOT_THE_MEMBER_ITSELF: Final = (
    "ostraka: where members may lie, each speaks for itself alone: ask the member that this is about; nothing was done"
)
