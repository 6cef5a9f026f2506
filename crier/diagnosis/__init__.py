"""Judges what `crier.inspect` has read.  Does no I/O."""
