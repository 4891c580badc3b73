"""Oracles: they check the invariants of the engines, and the results of the database, after each turn of a node."""
