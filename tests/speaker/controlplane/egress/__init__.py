"""Tests speaker/controlplane/egress/."""
