"""The fast failure detector, in which a few members watch each member."""
