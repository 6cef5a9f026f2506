"""Asks the LAN which hosts really answer for the VIPs."""
