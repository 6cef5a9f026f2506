"""Writes addresses and annotations into Services."""
