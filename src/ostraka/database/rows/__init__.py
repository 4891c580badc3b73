"""The present rows of `database.mvcc` in a store: `table` uses one of the strategies `plain`, `deferred`, `indexed`."""
