"""Execution of commands and queries: a function for each, which gets the `Context`. `declarations` lists them."""
