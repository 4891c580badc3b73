"""One module for each benchmark of `python -m benchmarks`. Its docstring has the method."""
