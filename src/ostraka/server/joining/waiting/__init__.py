"""A node that has no data yet: its ports while it waits, and the rule for bootstrapping a cluster."""
