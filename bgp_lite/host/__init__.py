"""Access to the local machine: addresses, socket options, priority and health checks."""
