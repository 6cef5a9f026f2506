"""Decides which speaker answers for each VIP.  Does no I/O."""
