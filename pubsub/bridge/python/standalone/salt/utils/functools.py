"""Helpers that copy functions."""

import types


def alias_function(fun, name, doc=None):
    """Returns a copy of `fun` with another name, and with `doc` if that is given."""
    alias = namespaced_function(fun, fun.__globals__)
    alias.__name__ = name
    alias.__doc__ = doc or fun.__doc__
    return alias


def namespaced_function(function, global_dict):
    """Returns a copy of `function` whose globals are `global_dict`, which gains those it lacks."""
    global_dict.update({**function.__globals__, **global_dict})

    copy = types.FunctionType(function.__code__, global_dict, closure=function.__closure__)
    for attribute in ("__name__", "__defaults__", "__kwdefaults__"):
        setattr(copy, attribute, getattr(function, attribute))
    vars(copy).update(vars(function))
    return copy
