"""Watches the Kubernetes API, and keeps copies of its objects."""
