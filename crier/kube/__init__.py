"""A small client for the Kubernetes API, which the controller, the speakers and the command `crier` share.

`client.py` sends requests, `watch.py` keeps a local copy of objects up to date, and `events.py` writes
Events. `model/` decodes and validates the objects.  `access.py`, `kubeconfig.py` and `official_client.py`
find the server and the credentials.
"""
