"""A data directory as an address: its shared node, and the clients of `ostraka.connect`."""
