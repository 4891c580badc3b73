"""Local clusters of real processes, with proxies between their members, and recordings of their runs."""
