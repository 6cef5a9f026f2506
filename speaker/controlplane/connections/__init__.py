"""Decides what the rules of `speaker/connections` must know: VIPs, paths to other nodes, and shares."""
