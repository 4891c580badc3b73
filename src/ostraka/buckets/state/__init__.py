"""The parts of a replica's state: its rows with their clocks and Merkle trees, and what it knows about peers."""
