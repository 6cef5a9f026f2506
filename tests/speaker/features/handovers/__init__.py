"""Tests of the moves of VIPs between nodes that work."""
