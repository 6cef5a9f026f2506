"""Manages the network namespaces, processes and directories that the lab creates on this machine."""
