"""The self-checks: speakers send ARP requests and neighbor solicitations for VIPs, and see who replies.

This finds VIPs with no responder, with two, or with a foreign one (`monitor.py`), and a node that cannot use
its LAN (`cut_off.py`, `unheard.py`).  `rounds.py` schedules it all.
"""
