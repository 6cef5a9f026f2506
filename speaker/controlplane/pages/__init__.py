"""The speaker's JSON pages, which the `crier` command and the status page read, and the tests behind them.

`handlers.py` serves `/status`, `/why` and `/routes` (built by `build.py`) and `/host` (`host.py`).
`profile.py` publishes a checksum of them by gossip.  The other modules run network tests when a request calls
for them.
"""
