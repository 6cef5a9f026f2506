"""Creates the gossip key, and lets speakers read the BGP passwords."""
