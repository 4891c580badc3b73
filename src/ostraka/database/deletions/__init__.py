"""Large deletions: they take effect at once, and their rows are changed in steps.

A command deletes its first keys as usual, and leaves a `Deletion` for the others. These keys are *hidden*: they still
have their current rows, but `view` shows them as deleted at the command's revision. Each later `Sweep` *removes* some
of them (`steps`): it writes the rows that the command would have written. All of this is replicated state.

Rows, by their first byte:
    y id    a `Deletion` that has hidden keys. The id is its revision and its number, like a change id
    x id    the number of keys that a finished deletion has removed, for its reply
    e key   a copy of a current row that was put in the range of a deletion, so that scans need not skip hidden keys

Evidence: tests/database/deletions/test_deletions.py. Reasons: docs/decisions/0036-long-work-is-done-in-steps.md.
"""
