"""Reports the controller's state: in objects, in `/status` and as metrics."""
