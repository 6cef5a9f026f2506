"""Validates the speakers' configuration objects, so that the controller reports their errors in one place."""
