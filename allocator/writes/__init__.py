"""Writes the controller's decisions, addresses and annotations, into the Services in the API.

`queue.py` schedules and retries the writes, `service_writer.py` sends one, and `overwrites.py` pauses writes
that another client keeps undoing.
"""
