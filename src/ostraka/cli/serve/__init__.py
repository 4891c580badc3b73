"""`ostraka serve`, with its flags and its configuration file."""
