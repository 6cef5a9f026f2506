"""The command `memberlist`."""
