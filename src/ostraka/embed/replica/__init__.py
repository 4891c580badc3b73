"""The objects on one member: it executes calls, journals them, and writes checkpoints. Begin with `objects`."""
