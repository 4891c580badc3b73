"""Reads that wait for a consistency level, or for the disk."""
