"""Finds the nodes that may announce a Service, and their order."""
