"""Routine repairs and drills, with real processes from `ostraka init`, under load."""
