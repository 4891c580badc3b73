"""All errors that callers can catch. The class of an error shows if the request was executed.

OstrakaError
├── NotExecuted          the request was not executed, and never will be
│   ├── NotLeader        the member that got the request knows no leader
│   ├── MembersChanged   the cluster has other members than expected, or another change is in progress
│   ├── RightsElsewhere  other members hold the rights to take so much from a bounded counter
│   ├── NotCaughtUp      the member that should vote or lead lags behind
│   ├── Outdated         the member's state is too old for the read, and it can't get a newer one
│   ├── Overloaded       a queue is full; the message names the queue and its limit
│   ├── RecoveringLog    the member recovers its log from the others, because its disk was damaged
│   ├── Conflict         another transaction has changed data that this one has read: run it again
│   ├── TimedOut         the request could not be executed within its time limit
│   ├── Undone           a step of a saga has failed, and all completed steps were undone
│   ├── TooFewReplicas   too few replicas of a bucket could be reached; the message names R, W or durable W
│   ├── Refused          the request is invalid, or invalid in the current state of the database
│   │   ├── Compacted, FutureRevision, KeyNotFound, DuplicateKey, TooManyOperations, TooLarge,
│   │   │   LeaseNotFound, LeaseExists, AlreadyExists, PermissionDenied, Unauthenticated, NotSupported
│   │   └── NotOwner     `Lost`, and nothing was done
│   └── Unavailable      no endpoint could be reached, so the request was not sent
│       └── TlsError     the reason is a certificate, or http:// instead of https://
├── OutcomeUnknown       the request may have been executed
│   ├── PartlyWritten    a bucket's write is on fewer replicas than requested
│   ├── PartlyStored     `put_many` has stored only its first rows
│   ├── PartlyDeleted    `delete_many` has deleted only its first rows
│   ├── NoSpace          a member's disk is full, or the quota is exceeded
│   ├── Interrupted      `Lost` after the first effects, as in a saga
│   ├── SelfConflict     a `transactional` function has changed, outside its transaction, what that had read
│   └── SessionExpired   the cluster no longer knows the session or the reply
├── Lost                 a lease, lock or leadership is lost: always a `NotOwner` or an `Interrupted`
├── EventsLost           revisions were compacted before a watch got their events
├── StorageError         the data directory can't be used
│   ├── Corruption       data on the disk is damaged
│   │   └── MissingEntries  the log lacks entries between the state and its first entry
│   ├── NewerFormat      a newer version has written the data
│   ├── Removed          the data belongs to a member that was removed from its cluster
│   ├── WrongIdentity    the data belongs to another cluster, member or disk
│   └── DirectoryInUse   another process uses the data directory
└── ConfigurationError   a flag, a variable or a file is wrong

A wrong argument raises Python's TypeError or ValueError. `InvalidCursor` is such a ValueError.
"""


class PicklableError(Exception):
    """An error that can leave a process pool, whatever the arguments of its constructor.

    :meta private:
    """

    def __reduce__(self) -> tuple[object, ...]:
        # Python would call the constructor with only the message. If it needs more, a process pool breaks or hangs.
        return _restored, (type(self), self.args), vars(self)


def _restored(kind: type[PicklableError], arguments: tuple[object, ...]) -> PicklableError:
    error = kind.__new__(kind)
    error.args = arguments
    return error


class OstrakaError(PicklableError):
    """The base class of all errors that Ostraka raises on purpose."""


class NotExecuted(OstrakaError):
    """The request was not executed, and never will be. It is safe to repeat it."""


class NotLeader(NotExecuted):
    """The member that got the request does not lead, and knows no leader."""


class MembersChanged(NotExecuted):
    """The cluster has other members than this change expects, or another change is in progress."""


class RightsElsewhere(NotExecuted):
    """Other members hold the rights to take so much from a bounded counter. The message names them."""


class NotCaughtUp(NotExecuted):
    """The member that should vote or lead lags too far behind."""


class Outdated(NotExecuted):
    """The member's state is too old for the consistency of the read, and it can't get a newer one. Ask another one."""


class Overloaded(NotExecuted):
    """A queue is full. Try again later."""


class RecoveringLog(NotExecuted):
    """The member recovers its log from the others, because its disk was damaged. Ask another member."""


class Conflict(NotExecuted):
    """Another transaction has changed data that this one has read. Run it again, beginning with its reads."""


class TimedOut(NotExecuted):
    """The request could not be executed within its time limit. Try again later."""


class Undone(NotExecuted):
    """A step of a saga has failed, and all completed steps were undone. Run the saga again under another id."""


class TooFewReplicas(NotExecuted):
    """Too few replicas of a bucket could be reached. The message names R, W or durable W, and nothing was written."""


class Refused(NotExecuted):
    """The request is invalid. Repeating it unchanged does not help."""


class Compacted(Refused):
    """The requested revision was compacted, so its data is no longer available."""


class FutureRevision(Refused):
    """The requested revision does not exist yet."""


class KeyNotFound(Refused):
    """The key whose value or lease should be kept does not exist."""


class DuplicateKey(Refused):
    """A transaction would write a key twice."""


class TooManyOperations(Refused):
    """A transaction has more operations than the server allows (`--max-txn-ops`)."""


class TooLarge(Refused):
    """The request has more bytes than the server allows (`--max-request-bytes`)."""


class LeaseNotFound(Refused):
    """The lease does not exist: it has expired, was revoked, or was never granted."""


class LeaseExists(Refused):
    """A lease with the requested id exists already."""


class AlreadyExists(Refused):
    """A collection has a row with this key, or with these values in a unique index.

    For a saga's event: the run has another value for it, or is done.
    """


class PermissionDenied(Refused):
    """The user lacks the permission for this request."""


class Unauthenticated(Refused):
    """The server does not know the user."""


class NotSupported(Refused):
    """The server does not support this method."""


class Lost(OstrakaError):
    """The lease, lock or leadership that the request depends on is lost. The subclass shows if it was executed."""


class NotOwner(Lost, Refused):
    """The lease, lock or leadership that the request depends on is lost, so nothing was done."""


class Unavailable(NotExecuted):
    """No endpoint could be reached, so the request was not sent."""


class TlsError(Unavailable):
    """No endpoint could be reached, because of a certificate, or http:// instead of https://. Nothing was sent."""


class OutcomeUnknown(OstrakaError):
    """The request may have been executed. Repeat it only under the same request id."""


class PartlyWritten(OutcomeUnknown):
    """A bucket's write is on fewer replicas than requested. The others get it later. The message names what failed."""


class PartlyStored(OutcomeUnknown):
    """`put_many` has stored its first `stored` rows, perhaps the next `uncertain` ones, and no others.

    `__cause__` is the reason. To continue, skip the stored rows. After a selection's `rewrite`, these are numbers of
    changed rows: repeat the call if its function takes them out of the selection.
    """

    def __init__(self, message: str, stored: int, uncertain: int) -> None:
        super().__init__(message)
        self.stored = stored
        self.uncertain = uncertain


class PartlyDeleted(OutcomeUnknown):
    """`delete_many` has deleted `deleted` rows, and perhaps up to `uncertain` others.

    `__cause__` is the reason. To continue, repeat the call.
    """

    def __init__(self, message: str, deleted: int, uncertain: int) -> None:
        super().__init__(message)
        self.deleted = deleted
        self.uncertain = uncertain


class NoSpace(OutcomeUnknown):
    """A member's disk is full, or the quota is exceeded.

    etcd executes the write that exceeds the quota, and Ostraka does not.
    """


class Interrupted(Lost, OutcomeUnknown):
    """The lease, lock or leadership was lost during a call, which may have had effects before."""


class SelfConflict(OutcomeUnknown):
    """A `transactional` function has itself changed what its transaction had read, outside of that transaction.

    The transaction was not executed, but the other writes were. Correct the function.
    """


class SessionExpired(OutcomeUnknown):
    """The cluster no longer knows the session or the reply. The request may have been executed."""


class EventsLost(OstrakaError):
    """The events of revisions `first` to `last` were compacted before they could be delivered, and never will be.

    The watch continues with revision `last` + 1.
    """

    def __init__(self, message: str, first: int, last: int) -> None:
        super().__init__(message)
        self.first = first
        self.last = last


class StorageError(OstrakaError):
    """The data directory can't be used as it is."""


class Corruption(StorageError):
    """Data on the disk is damaged. The message names the file and the offset."""


class MissingEntries(Corruption):
    """The log lacks entries between the state and its first entry."""


class NewerFormat(StorageError):
    """A newer version of Ostraka, or one that was never released, has written the data. Nothing was changed."""


def unreleased_format(found: str) -> NewerFormat:
    """The refusal of data that only a build between two releases can have written.

    :meta private:
    """
    return NewerFormat(
        f"{found}, and no release of Ostraka writes such data: start the build that wrote it, save a backup, and "
        "restore that with this version; nothing was changed"
    )


class Removed(StorageError):
    """The data belongs to a member that was removed from its cluster. It can never take part again."""


class WrongIdentity(StorageError):
    """The data belongs to another cluster, member or disk."""


class DirectoryInUse(StorageError):
    """Another process uses the data directory."""


class ConfigurationError(OstrakaError):
    """A flag, a variable or a configuration file is wrong. The message names it, and the next step."""


class InvalidCursor(ValueError):
    """The cursor of a page is cut, altered, or from another selection. Nothing was read: begin without a cursor."""
