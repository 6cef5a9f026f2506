"""What the subcommands share: flags, access to the cluster, and output."""
