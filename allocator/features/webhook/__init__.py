"""Contains MetalLB's webhooks, which refuse invalid configuration at admission (`--webhook-mode=enabled`).

Without the webhooks, the schemas of the CRDs and the ConfigurationState objects report the same faults.
"""
