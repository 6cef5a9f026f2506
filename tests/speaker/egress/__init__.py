"""Tests speaker/egress/ and speaker/controlplane/egress/."""
