"""The messages between the speaker's two processes, and the types that both read.

The control plane watches the Kubernetes API, and sends the VIPs.  The data plane replies to ARP and NDP, runs
gossip, and reports which nodes work and which own the VIPs.  Start with `messages.py`.
"""
