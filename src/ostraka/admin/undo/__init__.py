"""Undo: returning keys to an earlier state, in the running cluster. (docs/decisions/0055)"""
