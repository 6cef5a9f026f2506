"""Writes the text and the remedy of a `Refusal`, after the choice has failed.  Decides nothing.

refusals.py         `explain`: one text for each `Obstacle`.  Start here.
in_use.py           the texts for an address that another Service or a host has
exhaustion.py       the texts for pools without an address for the Service
explanation.py      the result
"""
