"""The backup of a whole cluster: see docs/decisions/0038-one-backup-is-files-and-a-manifest.md."""
