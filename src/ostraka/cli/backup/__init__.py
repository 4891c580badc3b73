"""`ostraka backup`: the command line and the progress. `admin.backup` does the work."""
