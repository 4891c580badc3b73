"""The parts of a `Group`. Its reads are in `node.reads`, and its snapshots in `node.snapshots`."""
