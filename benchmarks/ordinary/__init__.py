"""Ordinary loads with a fixed amount of work, which the benchmark `regressions` runs on two builds."""
