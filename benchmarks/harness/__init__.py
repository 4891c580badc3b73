"""The parts that benchmarks share: clusters, the driver of the load program, measurements and reports."""
