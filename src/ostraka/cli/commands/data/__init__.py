"""Commands that read and write data, and hold leases and locks."""
