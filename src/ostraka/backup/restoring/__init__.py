"""The conversion of a backup, or of an etcd's directory, to the data directory of a new member."""
