"""The store on the standard library's SQLite, for a Python without rocksdict.

After damage, a member sets the store aside, as with RocksDB. SQLite drops all commits after a damaged frame of its WAL,
so a head that is older than the mark of the last durable save counts as damage. SQLite reports a read error like
damage, so the next start checks the whole file, and keeps it if it is whole. A start tries twice, and then needs a bad
sector as proof. Neither a member nor `recover` takes the errors of `environment` for damage.

After a failed sync, nothing is written, not even when the store is closed. After a fork, the child neither uses nor
closes the connections that it inherits.
"""
