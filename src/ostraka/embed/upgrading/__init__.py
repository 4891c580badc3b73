"""Rules for objects without an active code, during an unfinished upgrade from a release before 0.6.0."""
