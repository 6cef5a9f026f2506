"""Network namespaces, processes and directories on this machine."""
