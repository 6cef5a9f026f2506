"""Publishes the addresses and subnets of this node in its Lease."""
