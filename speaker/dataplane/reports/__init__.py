"""Tells the control plane and the log what the data plane does."""
