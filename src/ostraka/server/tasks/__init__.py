"""Background tasks of a member, one file each."""
