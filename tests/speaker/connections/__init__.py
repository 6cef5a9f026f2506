"""Tests speaker/connections/."""
