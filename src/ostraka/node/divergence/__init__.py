"""The detectors of replicas and nodes that have diverged: blank disks, older copies, clones and other clusters.

docs/internals/architecture.md has a table of all detectors.
"""
