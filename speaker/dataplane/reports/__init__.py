"""Tells the control plane and the log what the data plane does.

`snapshots.py` and `members.py` describe the present state, and `event_log.py` queues events such as a
takeover.  Both wait in `outbox.py` until the control plane reads them.  `loop_latency.py` measures delays.
"""
