"""A program's own values in rows, sagas and replicated objects: their declared types, and their two encodings."""
