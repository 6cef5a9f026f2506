"""Writes statuses and Events about Services and the configuration."""
