"""The parts of a `Group`. Its snapshots are in `node.snapshots`."""
