"""SWIM with Lifeguard: the table of members, probes, suspicions and gossip."""
