"""Measurements.  README.md and docs/reference/benchmarks.md have the results."""
