"""What all of Crier's programs need to run: flags, logs, metrics, an HTTP server, clocks and signals."""
