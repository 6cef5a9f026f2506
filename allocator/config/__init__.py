"""Watches and checks the speakers' configuration."""
