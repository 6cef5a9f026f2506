"""Reports the controller's state: in API objects, in the HTTP document `/status`, and as metrics."""
