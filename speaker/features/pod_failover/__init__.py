"""Reports nodes that are down, so that the controller takes their pods out of the Services."""
