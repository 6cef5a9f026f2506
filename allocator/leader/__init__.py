"""Elects the one controller that may write."""
