"""Reads the controller's configuration, and validates the speakers', to report all errors in one place."""
