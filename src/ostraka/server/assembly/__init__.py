"""The node without I/O, which the server, the simulator and the tests all run."""
