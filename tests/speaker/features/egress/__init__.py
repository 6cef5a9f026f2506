"""Tests speaker/features/egress/."""
