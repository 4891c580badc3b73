"""What must work on Windows, tested with real processes: see docs/reference/platforms.md#windows.

`make test-windows` runs these tests under Wine. They also pass on Linux, with `pytest tests/windows`.
"""
