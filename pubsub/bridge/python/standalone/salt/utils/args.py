"""Helpers for the arguments of functions and commands."""

from salt.exceptions import SaltInvocationError


def clean_kwargs(**kwargs):
    """Returns the arguments without the internal ones, such as `__pub_jid`."""
    return {name: value for name, value in kwargs.items() if not name.startswith("__")}


def invalid_kwargs(invalid_kwargs, raise_exc=True):
    """Raises the error for a list or mapping of unknown arguments, or returns its text."""
    names = invalid_kwargs
    if isinstance(names, dict):
        names = [f"{name}={value}" for name, value in names.items()]

    message = "The following keyword arguments are not valid: " + ", ".join(names)
    if raise_exc:
        raise SaltInvocationError(message)
    return message


def shlex_split(s, **kwargs):
    """Splits a command line into words. Returns anything but a string unchanged."""
    import shlex

    return shlex.split(s, **kwargs) if isinstance(s, str) else s


def split_input(val, mapper=None):
    """Returns the items of a list or of comma-separated text, each passed through `mapper`."""
    items = val if isinstance(val, list) else map(str.strip, str(val).split(","))
    return [mapper(item) if mapper else item for item in items]
