"""Reads what is left of a store that RocksDB refuses, because files are missing or damaged."""
