"""Checks the arguments of the clients' methods, and splits those of the function to call."""
from .exceptions import SaltInvocationError


def refuse(given, **harmless):
    """Raises for any argument in `given`, unless it has the value that `harmless` lists for it."""
    for name, value in given.items():
        if name not in harmless or value != harmless[name]:
            raise SaltInvocationError(
                f"saltern-client does not support `{name}`; remove it (see "
                "how-to/python-client.md in the documentation)"
            )


def split(arg, kwarg):
    """Returns the positional and the keyword arguments. A dict with `__kwarg__` holds keywords."""
    if not isinstance(arg or (), (list, tuple)) or not isinstance(kwarg or {}, dict):
        raise SaltInvocationError("invalid arguments; pass a list as `arg` and a dict as `kwarg`")

    arguments = []
    keywords = {}
    for item in arg or ():
        if isinstance(item, dict) and item.get("__kwarg__") is True:
            keywords.update(item)
        else:
            arguments.append(item)

    keywords.update(kwarg or {})
    keywords.pop("__kwarg__", None)
    return arguments, keywords
