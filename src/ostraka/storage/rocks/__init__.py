"""The store on RocksDB. `storage.sqlite` is the other one, and `storage.stores` chooses."""
