"""Events and measurements of a running node, and their exchange with the members: see docs/decisions/0037."""
