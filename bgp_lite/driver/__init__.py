"""Runs a session with sockets and timers."""
