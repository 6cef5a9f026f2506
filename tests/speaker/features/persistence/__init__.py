"""Tests speaker/features/persistence/kernel/."""
