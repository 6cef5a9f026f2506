"""Measures how much an object remembers, for tests against memory leaks."""

import gc
from collections.abc import Callable


def count_references(root: object) -> int:
    """Return the number of references in all data that `root` reaches."""
    seen, unvisited, count = {id(root)}, [root], 0
    while unvisited:
        for each in gc.get_referents(unvisited.pop()):
            count += 1
            if id(each) not in seen and not isinstance(each, Callable):
                seen.add(id(each))
                unvisited.append(each)
    return count
