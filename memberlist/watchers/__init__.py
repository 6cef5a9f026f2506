"""The fast failure detector, which finds a crashed member in 0.1 to 0.2 s, where SWIM needs seconds.

A few members, its *watchers*, ping each member often, and vote against it when it stops replying.  Start with
`detector.py`.
"""
