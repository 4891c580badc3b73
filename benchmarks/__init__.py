"""The benchmarks. `python -m benchmarks` lists their rows."""
