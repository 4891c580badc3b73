"""Ordinary loads with a fixed amount of work, which the row `regressions` runs on two builds."""
