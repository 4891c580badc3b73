"""Background work: the steps of tasks, and their runner."""
