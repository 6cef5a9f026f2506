"""The parts of `bench/scale.py`.  Each has a function `measure(nodes, vips)` that returns figures."""
