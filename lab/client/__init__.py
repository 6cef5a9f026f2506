"""The client on the lab's LAN, which measures what users would see."""
