"""Managed networks for the lab.  Unlike its plain bridge, they limit, answer, filter or miss ARP."""
