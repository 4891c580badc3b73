"""Value types of buckets: replicated data types whose concurrent changes merge without coordination."""

from ostraka.buckets.values.bounded_counters import rights
from ostraka.buckets.values.cells import Cell, Delta
from ostraka.buckets.values.merging import applied, is_deleted, merge
from ostraka.buckets.values.types import Value, change, value

__all__ = ["Cell", "Delta", "Value", "applied", "change", "is_deleted", "merge", "rights", "value"]
