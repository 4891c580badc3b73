"""The way of a call from its caller to the log, and of its result back. Begin with `calls`."""
