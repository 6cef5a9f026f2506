"""Verifies with ARP and NDP which hosts really respond for the VIPs, and whether this node is cut off."""
