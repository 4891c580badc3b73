"""Background work: the steps of tasks, their runner, and the rule for their backlogs."""
