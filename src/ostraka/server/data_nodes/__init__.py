"""Data nodes as servers: their joining, the calls that they forward, and additional processes on one machine."""
