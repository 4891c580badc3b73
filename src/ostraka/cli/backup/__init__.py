"""`ostraka backup`: saves, verifies and restores a whole cluster. `backup.whole` has the format."""
