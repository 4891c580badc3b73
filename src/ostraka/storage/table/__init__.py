"""The tables of the state machines, and the stores that hold their rows."""
