"""Knows the other speakers and their nodes: by gossip, and by queries to their kernels."""
