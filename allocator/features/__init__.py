"""The controller's optional parts.  It allocates addresses and places them on nodes without any of these.

Each implements the hooks of `allocator/feature.py`, and `allocator/feature_list.py` loads it by name.
"""
