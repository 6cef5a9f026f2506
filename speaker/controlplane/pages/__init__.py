"""Serves the speaker's documents over HTTP, and runs the tests that a request asks for."""
