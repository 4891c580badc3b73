"""The detectors of replicas that have diverged: blank disks, older copies and forks.

docs/internals/architecture.md has a table of all detectors.
"""
