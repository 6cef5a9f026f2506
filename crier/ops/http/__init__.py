"""Serves HTTP and HTTPS."""
