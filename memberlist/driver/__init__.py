"""Runs a member with sockets and timers."""
