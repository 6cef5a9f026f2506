"""What the subcommands of `crier` share: their list, common flags, access to the cluster, and output."""
