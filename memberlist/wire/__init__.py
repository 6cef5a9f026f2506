"""Encodes, compresses and encrypts the messages of hashicorp/memberlist."""
