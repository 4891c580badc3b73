"""The check that a collection enforces the constraints that a class of SQLModel declares. Only writes need it.

Each table must declare a primary key, and its relationships need foreign keys. So these two say nothing about the
collection, and are ignored.

Evidence: tests/client/collections/test_sql_declarations.py.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from importlib import import_module
from typing import Any, NamedTuple

from ostraka.client.collections.keys import KeyField
from ostraka.client.collections.row_types import RowType


class _Constraint(NamedTuple):
    unique_names: list[str] | None  # None: it has an expression.
    is_partial: bool = False  # It holds only for the rows that fulfill a condition.


def require_enforced(row_type: RowType[Any], unique_fields: Sequence[Sequence[KeyField]]) -> None:
    """Raise ValueError for a constraint that would not hold. `unique_fields`: the key, and each unique index."""
    row_class = row_type.row_class
    if not hasattr(row_class, "__sqlmodel_relationships__"):
        return
    for names, is_partial in (*_unique_fields(row_class), *_table_constraints(row_class)):
        if names is None:
            raise ValueError(
                f"{row_class.__name__} has a constraint in SQL, which a collection can't enforce: check or normalize "
                "the values in a validator, and give the collection a class without this constraint"
            )
        stored_names = set(row_type.stored_names(tuple(names)))
        if any(stored_names.issuperset(field.name for field in fields) for fields in unique_fields):
            continue
        declaration = f"{row_class.__name__} declares {' with '.join(names)} as unique"
        if is_partial:
            raise ValueError(
                f"{declaration} in only some rows, which a collection can't enforce: give it a class without this "
                "index, and a unique() index with an additional field that is None in the other rows"
            )
        raise ValueError(
            f"{declaration}, but the collection would store duplicates: add "
            f"unique({', '.join(map(repr, names))}) to indexes=[…]"
        )


def _unique_fields(row_class: Any) -> Iterator[_Constraint]:
    """The fields that are unique by themselves. A class without `table=True` can declare them, too."""
    for name, info in row_class.model_fields.items():
        for options in (info, *info.metadata):
            keywords = getattr(options, "sa_column_kwargs", None)
            owners = (options, getattr(options, "sa_column", None))
            is_keyword = isinstance(keywords, dict) and keywords.get("unique")
            if is_keyword or any(getattr(owner, "unique", None) is True for owner in owners):
                yield _Constraint([name])


def _table_constraints(row_class: Any) -> Iterator[_Constraint]:
    """The unique constraints and the checks of the table."""
    sql = import_module("sqlalchemy")
    if (table := getattr(row_class, "__table__", None)) is None:
        declared, fields = getattr(row_class, "__table_args__", ()), {name: name for name in row_class.model_fields}
    else:
        of_columns = [constraint for column in table.columns for constraint in column.constraints]
        declared = [*table.constraints, *table.indexes, *of_columns]
        fields = {column.name: name for name, column in row_class.__mapper__.columns.items()}
    for constraint in declared:
        # A check that belongs to a type, such as that of an enum, does not count.
        if isinstance(constraint, sql.CheckConstraint) and not constraint._type_bound:  # noqa: SLF001
            yield _Constraint(None)
        elif isinstance(constraint, sql.UniqueConstraint) or (isinstance(constraint, sql.Index) and constraint.unique):
            parts = getattr(constraint, "expressions", None) or constraint.columns
            parts = parts or constraint._pending_colargs  # noqa: SLF001 - SQLAlchemy has no public name for them.
            columns = [part.name if isinstance(part, sql.Column) else str(part) for part in parts]
            names = [fields[column] for column in columns] if fields.keys() >= set(columns) else None
            options = constraint.dialect_kwargs
            yield _Constraint(names, any(key.endswith("_where") and options[key] is not None for key in options))
