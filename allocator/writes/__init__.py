"""Writes the controller's decisions, addresses and annotations, into the Services in the API.

The controller calls `updater.py`.  `queue.py` schedules and retries the writes, `service_writer.py` sends
one, and `overwrites.py` detects another client that keeps undoing them.
"""
