"""Reads the flags and environment variables of a program."""
