"""The server process: its main program, the real platform of its node, its metrics, and its files."""
