"""Data nodes as servers: their joining, the calls that they forward, and further processes on one machine."""
