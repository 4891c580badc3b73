"""Readers for files with histories, and the immutable values that they produce."""
