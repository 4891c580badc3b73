"""The searches behind the checkers: for linearizations, cycles, orders of writes, and small counterexamples."""
