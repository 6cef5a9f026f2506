"""The failover demo: its scenarios, its picture and its report."""
