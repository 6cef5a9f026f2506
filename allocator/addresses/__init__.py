"""Chooses the addresses of Services from the pools."""
