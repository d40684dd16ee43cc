"""Mappings that keep the order of their keys."""

import collections

OrderedDict = collections.OrderedDict


class DefaultOrderedDict(OrderedDict):
    """An ordered mapping that creates missing values with `default_factory`."""

    def __init__(self, default_factory=None, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self.default_factory = default_factory

    def __missing__(self, key):
        if not self.default_factory:
            raise KeyError(key)
        return self.setdefault(key, self.default_factory())

    def copy(self):
        return DefaultOrderedDict(self.default_factory, self)
