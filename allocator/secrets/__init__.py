"""Creates the Secret with the speakers' gossip key, and lets speakers read the Secrets with BGP passwords."""
