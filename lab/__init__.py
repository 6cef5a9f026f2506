"""A whole cluster on one machine, for the demo, the tests and the benchmarks (lab/README.md)."""
