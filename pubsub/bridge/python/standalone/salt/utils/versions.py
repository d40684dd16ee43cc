"""Comparison of version numbers of any form."""

import functools
import re

# The results of a comparison that satisfy each operator.
_OPERATORS = {"<": [-1], "<=": [-1, 0], "==": [0], "!=": [-1, 1], ">=": [0, 1], ">": [1]}


@functools.total_ordering
class LooseVersion:
    """A version as a list of numbers and words, which compares with others and with strings."""

    def __init__(self, vstring=None):
        self.vstring = vstring
        parts = re.findall(r"\d+|[a-z]+|[^\da-z.]+", vstring or "")
        self.version = [int(part) if part.isdecimal() else part for part in parts]

    def __str__(self):
        return self.vstring

    def __repr__(self):
        return f"LooseVersion ('{self}')"

    def __eq__(self, other):
        return self._sort_key() == LooseVersion(str(other))._sort_key()

    def __lt__(self, other):
        return self._sort_key() < LooseVersion(str(other))._sort_key()

    def _sort_key(self):
        # Among words and punctuation, every number sorts where the digit 0 would.
        return [("0", part) if isinstance(part, int) else (part, 0) for part in self.version]


def version_cmp(pkg1, pkg2, ignore_epoch=False):
    """Returns -1, 0 or 1 if `pkg1` is older, the same or newer, and `None` if one is empty."""
    texts = [str(pkg1), str(pkg2)]
    if ignore_epoch:
        texts = [re.sub("^[^:]*:", "", text) for text in texts]
    if not all(texts):
        return None

    first, second = map(LooseVersion, texts)
    return (first > second) - (first < second)


def compare(ver1="", oper="==", ver2="", cmp_func=None, ignore_epoch=False):
    """Returns whether a comparison such as `"1.2", "<", "1.10"` is valid and true."""
    order = (cmp_func or version_cmp)(ver1, ver2, ignore_epoch=ignore_epoch)
    return order is not None and max(-1, min(order, 1)) in _OPERATORS.get(oper, ())
