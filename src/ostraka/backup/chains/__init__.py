"""Incremental backups: each keyspace has a chain of files. (docs/internals/backups.md)"""
