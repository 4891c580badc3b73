"""Commands for the operators of a cluster."""
