"""Encodes and decodes the messages of BGP, and router advertisements."""
