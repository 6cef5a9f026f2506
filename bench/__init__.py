"""Measurements.  docs/reference/benchmarks.md has the results."""
