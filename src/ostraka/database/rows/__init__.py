"""The current rows of `database.mvcc` in a store: large ones are `stubs`, and small ones `plain` or `indexed`."""
