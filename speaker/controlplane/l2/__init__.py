"""Plans the VIPs of layer 2, and their candidates."""
