"""The parts that rows share: clusters, the driver of the load program, measurements and reports."""
