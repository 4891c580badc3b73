"""The network between nodes: its frames, its handshake, and its connections over TCP."""
