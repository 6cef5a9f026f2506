"""The speaker's data plane: responds to ARP and NDP, takes part in gossip, and runs BFD."""
