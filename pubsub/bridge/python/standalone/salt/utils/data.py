"""Helpers that search, compare and convert nested data."""

from collections.abc import Mapping

from salt.utils import stringutils

_MISSING = object()


def traverse_dict(data, key, default=None, delimiter=":"):
    """Returns the value at a path of keys, such as `a:b`, or else `default`."""
    for step in key.split(delimiter):
        if not isinstance(data, Mapping) or step not in data:
            return default
        data = data[step]
    return data


def traverse_dict_and_list(data, key, default=None, delimiter=":"):
    """Returns the value at a path of keys and indexes, such as `a:0`, or else `default`."""
    if isinstance(key, str):
        key = key.split(delimiter)
    for step in [key] if isinstance(key, int) else key:
        data = _list_child(data, step) if isinstance(data, list) else _mapping_child(data, step)
        if data is _MISSING:
            return default
    return data


def compare_dicts(old=None, new=None):
    """Returns `old` and `new` for each key that differs. A missing value is an empty string."""
    old = old or {}
    new = new or {}
    return {
        key: {"old": old.get(key, ""), "new": new.get(key, "")}
        for key in {**old, **new}
        if old.get(key, _MISSING) != new.get(key, _MISSING)
    }


def compare_lists(old=None, new=None):
    """Returns the removed items as `old` and the added ones as `new`, if there are any."""
    sides = {
        "new": [item for item in new if item not in old],
        "old": [item for item in old if item not in new],
    }
    return {side: items for side, items in sides.items() if items}


def decode(
    data,
    encoding=None,
    errors="strict",
    keep=False,
    normalize=False,
    preserve_dict_class=False,
    preserve_tuples=False,
    to_str=False,
):
    """Returns a copy of `data` with text instead of bytes. `keep` leaves invalid bytes alone.

    Both values of `to_str` mean the same in Python 3.
    """

    def convert(string):
        return stringutils.to_str(string, encoding, errors, normalize)

    return _map_strings(data, convert, keep, preserve_dict_class, preserve_tuples)


def encode(
    data,
    encoding=None,
    errors="strict",
    keep=False,
    preserve_dict_class=False,
    preserve_tuples=False,
):
    """Returns a copy of `data` with bytes instead of text. `keep` leaves invalid text alone."""

    def convert(string):
        return stringutils.to_bytes(string, encoding, errors)

    return _map_strings(data, convert, keep, preserve_dict_class, preserve_tuples)


def exactly_n(iterable, amount=1):
    """Returns whether the number of true items is `amount`."""
    return sum(map(bool, iterable)) == amount


def exactly_one(iterable):
    """Returns whether one item is true, and no other."""
    return exactly_n(iterable)


def is_dictlist(data):
    """Returns whether `data` is a list of mappings with one key each."""
    return is_list(data) and all(isinstance(item, dict) and len(item) == 1 for item in data)


def is_list(value):
    """Returns whether `value` is a list."""
    return isinstance(value, list)


def is_true(value=None):
    """Returns whether `value` is a positive number, the word `true` or a filled collection."""
    if isinstance(value, (str, bytes)):
        value = stringutils.to_num(value)
    elif isinstance(value, float):
        value = int(value)

    if isinstance(value, str):
        return value.lower() == "true"
    return value > 0 if isinstance(value, (int, float)) else bool(value)


def _list_child(items, step):
    """Returns the value of the first mapping in `items` that has `step`, or else that index."""
    number = stringutils.to_num(step)
    if isinstance(number, int):
        step = number

    for item in items:
        if isinstance(item, dict) and step in item:
            return item[step]
    is_index = isinstance(step, int) and -len(items) <= step < len(items)
    return items[step] if is_index else _MISSING


def _mapping_child(mapping, step):
    """Returns the value for `step`, or for the number, boolean or null that `step` spells."""
    if not isinstance(mapping, Mapping):
        return _MISSING
    if step in mapping or not isinstance(step, str):
        return mapping.get(step, _MISSING)

    words = {"none": None, "null": None, "~": None}
    words.update(true=True, yes=True, on=True, false=False, no=False, off=False)
    return mapping.get(words.get(step.lower(), stringutils.to_num(step)), _MISSING)


def _map_strings(data, convert, keep_invalid, keep_mapping_type, keep_tuples):
    """Returns a copy of `data` in which `convert` has replaced all text and bytes."""

    def visit(value):
        if isinstance(value, Mapping):
            copy = type(value)() if keep_mapping_type else {}
            copy.update((visit(key), visit(item)) for key, item in value.items())
            return copy
        if isinstance(value, (list, tuple)):
            sequence = tuple if keep_tuples and isinstance(value, tuple) else list
            return sequence(map(visit, value))
        if isinstance(value, (str, bytes, bytearray)):
            try:
                return convert(value)
            except UnicodeError:
                if not keep_invalid:
                    raise
        return value

    return visit(data)
