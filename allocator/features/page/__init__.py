"""The status page for browsers, at `/` of the health port of each controller.  Start at `serve.py`."""
