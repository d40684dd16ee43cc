"""Comparisons of mappings, from which states build their `changes`."""

from collections.abc import Mapping


class DictDiffer:
    """The keys of two mappings, grouped into sets by what has happened to them."""

    def __init__(self, current_dict, past_dict):
        self.current_dict = current_dict
        self.past_dict = past_dict

    def added(self):
        return self.current_dict.keys() - self.past_dict.keys()

    def removed(self):
        return self.past_dict.keys() - self.current_dict.keys()

    def changed(self):
        return self.current_dict.keys() - self.added() - self.unchanged()

    def unchanged(self):
        return {key for key, value in self.past_dict.items() if _has(self.current_dict, key, value)}


def diff(current_dict, past_dict):
    """Returns a `DictDiffer` for the two mappings."""
    return DictDiffer(current_dict, past_dict)


def deep_diff(old, new, ignore=None):
    """Returns the differing parts as `old` and `new`, without the keys in `ignore`."""
    ignored = ignore or ()
    sides = {"old": _subtract(old, new, ignored), "new": _subtract(new, old, ignored)}
    return {side: rest for side, rest in sides.items() if rest}


def _has(mapping, key, value):
    return key in mapping and mapping[key] == value


def _subtract(mapping, other, ignored):
    """Returns a copy of the entries of `mapping`, at any depth, that `other` does not share."""
    from copy import deepcopy

    rest = {}
    for key, value in mapping.items():
        if key in ignored or _has(other, key, value):
            continue
        if not (isinstance(value, Mapping) and isinstance(other.get(key), Mapping)):
            rest[key] = deepcopy(value)
            continue

        inner = _subtract(value, other[key], ignored)
        if inner or _subtract(other[key], value, ignored):
            rest[key] = inner
    return rest
