"""Tools for simulated runs: sweeps over many seeds, shrinking of failures, views of traces, and a model checker."""
