"""The HTTP and HTTPS server for the health probes, metrics and status documents of Crier's pods."""
