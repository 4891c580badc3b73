"""One module for each row of `python -m benchmarks`. Its docstring has the method."""
