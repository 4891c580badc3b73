"""Operations for random histories of each value type."""

from __future__ import annotations

from ostraka.buckets.operations import Add, Assign, ChangeMap, ChangeSet, Delete, SetFlag, Transfer
from ostraka.model.buckets import ValueType as T

from .specification import ELEMENTS

ACTORS = (11, 22, 33)
FIELDS = (T.COUNTER, T.ADD_WINS_SET, T.REMOVE_WINS_SET, T.ENABLE_WINS_FLAG, T.MULTI_VALUE_REGISTER, T.MAP)


def operation(kind: T, choice: int, unique: int):
    """An operation for this type, by a number from 0 to 15. One of 8 is a deletion."""
    if choice % 8 == 7:
        return Delete()
    element, adds = ELEMENTS[choice % 3], choice % 2 == 0
    match kind:
        case T.COUNTER:
            return Add(choice - 4)
        case T.GROW_ONLY_COUNTER:
            return Add(choice)
        case T.BOUNDED_COUNTER:
            return Transfer(choice // 4 + 1, ACTORS[choice % 3]) if choice > 11 else Add(choice - 6)
        case T.ENABLE_WINS_FLAG | T.DISABLE_WINS_FLAG:
            return SetFlag(adds)
        case T.ADD_WINS_SET | T.REMOVE_WINS_SET:
            return ChangeSet((element,), ()) if adds else ChangeSet((), (element,))
        case T.MULTI_VALUE_REGISTER | T.LAST_WRITER_WINS_REGISTER:
            return Assign(b"%d" % unique)
        case T.MAP:
            inner = FIELDS[choice % len(FIELDS)]
            if choice % 5 == 4:
                return ChangeMap((), ((b"f", inner),))
            if inner == T.MAP:
                return ChangeMap(((b"f", inner, ChangeMap(((b"g", T.COUNTER, Add(choice + 1)),))),))
            return ChangeMap(((b"f", inner, operation(inner, (choice + unique) % 7, unique)),))
