"""Merging of nested mappings."""

from collections import OrderedDict
from collections.abc import Mapping
from copy import deepcopy

from salt._saltern import refuse, unavailable


def update(dest, upd, recursive_update=True, merge_lists=False, strict=False):
    """Merges `upd` into `dest` and returns `dest`. With `merge_lists`, lists gain new items."""
    refuse("salt.utils.dictupdate.update", strict=strict)
    if not _both(Mapping, dest, upd):
        raise TypeError("only mappings can be merged")

    for key, value in upd.items():
        present = dest.get(key) if recursive_update else None
        if _both(Mapping, present, value):
            value = update(present, value, merge_lists=merge_lists)
        elif merge_lists and _both(list, present, value):
            value = present + [item for item in value if item not in present]
        dest[key] = value
    return dest


def merge(obj_a, obj_b, strategy="smart", renderer="yaml", merge_lists=False):
    """Returns the two mappings merged. A strategy without a rule of its own means `recurse`."""
    if strategy == "aggregate" or (strategy == "smart" and "yamlex" in renderer):
        raise unavailable("the strategy `aggregate` of salt.utils.dictupdate.merge")
    if strategy == "list":
        return merge_list(obj_a, obj_b)
    if strategy == "overwrite":
        return merge_overwrite(obj_a, obj_b, merge_lists)
    return merge_recurse(obj_a, obj_b, merge_lists and strategy in ("smart", "recurse"))


def merge_list(obj_a, obj_b):
    """Returns the entries of `obj_a`, with a list of both values where `obj_b` has the key too."""
    return {key: [value, obj_b[key]] if key in obj_b else value for key, value in obj_a.items()}


def merge_overwrite(obj_a, obj_b, merge_lists=False):
    """Returns the mappings merged at the top level. Shared keys also change in `obj_a`."""
    obj_a.update({key: obj_b[key] for key in obj_a if key in obj_b})
    return merge_recurse(obj_a, obj_b, merge_lists)


def merge_recurse(obj_a, obj_b, merge_lists=False):
    """Returns the mappings merged at all levels, and changes neither."""
    return update(deepcopy(obj_a), obj_b, merge_lists=merge_lists)


def set_dict_key_value(in_dict, keys, value, delimiter=":", ordered_dict=False):
    """Sets the value at a path such as `a:b`, creating its parents, and returns `in_dict`."""
    *parents, last = keys.split(delimiter)
    mapping = in_dict
    for key in parents:
        if not isinstance(mapping.get(key), dict):
            mapping[key] = OrderedDict() if ordered_dict else {}
        mapping = mapping[key]

    mapping[last] = value
    return in_dict


def _both(kind, first, second):
    return isinstance(first, kind) and isinstance(second, kind)
