"""The relationships of SQLModel's tables. JSON has only the columns, so no relationship is stored or loaded.

SQLAlchemy would set a foreign key at a flush, and gives an object without a session empty relationships. Both would
go unnoticed.

Evidence: tests/client/collections/test_sql_declarations.py.
"""

from __future__ import annotations

from functools import lru_cache, partial
from importlib import import_module
from typing import Any


def refuse_lost_relationships(record: Any) -> None:
    """Raise ValueError if the program has set a relationship that the columns on neither side have."""
    for name, foreign_key in _relationships(record.__class__).items():
        if name not in vars(record):
            continue
        state, related = record._sa_instance_state, vars(record)[name]
        if state.has_identity and name not in state.committed_state:  # A session has loaded it from the columns.
            continue
        if foreign_key:
            if not _is_referenced(record, related, foreign_key):
                raise ValueError(
                    f"{type(record).__name__}.{name} is a relationship, so its value would be lost: "
                    f"set {' and '.join(foreign_key)} instead"
                )
        elif not _is_in_other_rows(record, name, related):
            raise ValueError(
                f"{type(record).__name__}.{name} is a relationship, so its value would be lost: leave it unset, also "
                "from its other side, and write these rows to their own collection, with their foreign keys"
            )


def mark_unloaded(record: Any) -> None:
    """Let the relationships of a decoded table raise ValueError when they are read."""
    if relationships := _relationships(record.__class__):
        record._sa_instance_state.callables = {
            name: partial(_load, name)
            for name, foreign_key in relationships.items()
            if not (foreign_key and _is_referenced(record, None, foreign_key))
        }


def _is_referenced(record: Any, related: Any, foreign_key: dict[str, str]) -> bool:
    """True if the foreign key has the key of this object, or if both are None."""
    own = [getattr(record, name) for name in foreign_key]
    if related is None:
        return None in own
    return None not in own and own == [getattr(related, name) for name in foreign_key.values()]


def _is_in_other_rows(record: Any, name: str, related: Any) -> bool:
    """True if the related rows have all links of a relationship in their own foreign keys."""
    relationship = record.__mapper__.relationships[name]
    if not (foreign_key := _foreign_key(relationship, "ONETOMANY")):
        # A third table has the links. In a row that was read, an empty list would remove them.
        return not related and name not in record._sa_instance_state.callables
    if not relationship.uselist:
        related = [] if related is None else [related]
    rows = related.values() if isinstance(related, dict) else related
    return all(_is_referenced(row, record, foreign_key) for row in rows)


def _load(name: str, state: Any, passive: Any) -> Any:
    """A loader for SQLAlchemy, which also calls it before an assignment. `passive` tells the purpose."""
    orm = import_module("sqlalchemy.orm")
    if state.session is not None and (load := state.manager[name].impl.callable_):
        return load(state, passive)
    if passive == orm.PassiveFlag.PASSIVE_OFF:
        # No AttributeError: a response model would take its default.
        raise ValueError(
            f"{state.class_.__name__}.{name} is not loaded, since relationships are not stored: "
            "read these rows from their own collection, and assign them if you need them here"
        )
    status = orm.LoaderCallableStatus
    return status.ATTR_EMPTY if passive & orm.PassiveFlag.SQL_OK else status.PASSIVE_NO_RESULT


@lru_cache(maxsize=1024)
def _relationships(kind: Any) -> dict[str, dict[str, str]]:
    """For each relationship, the fields of its foreign key with their targets. Empty: another table has that key."""
    return {name: _foreign_key(one, "MANYTOONE") for name, one in kind.__mapper__.relationships.items()}


def _foreign_key(relationship: Any, direction: str) -> dict[str, str]:
    """The fields of a relationship's foreign key with their targets. Empty: it has another direction."""
    if relationship.direction.name != direction:
        return {}
    referring, target = relationship.parent, relationship.mapper
    if direction == "ONETOMANY":
        referring, target = target, referring
    return {
        referring.get_property_by_column(column).key: target.get_property_by_column(referenced).key
        for referenced, column in relationship.synchronize_pairs
    }
