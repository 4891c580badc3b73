"""The copier, which feeds a mirror from its source: see docs/decisions/0039-a-mirror-is-fed-through-the-log.md."""
