"""The node's part of the handshake with a peer: it detects clones, and nodes of another lineage."""
