"""Announces the addresses of Services to BGP peers.  Start with `controller.py`.

`config.py` validates the BGP objects, `routes.py` plans the routes for each peer, and a backend sends them:
`native.py` or `frr/`.
"""
