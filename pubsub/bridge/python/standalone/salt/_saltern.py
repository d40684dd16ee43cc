"""The connection between this package and Saltern. Salt has no such module."""

from saltern_bridge import runtime


def options():
    """Returns `__opts__`, which also holds the `grains`."""
    return runtime.provider.opts


def call(function, *args, **kwargs):
    """Returns the result of one of Saltern's built-in execution functions."""
    return runtime.provider.ask(function, *args, **kwargs)


def built_in(function, **defaults):
    """Returns a Python function that calls a built-in one, with other default arguments."""

    def forward(*args, **kwargs):
        return call(function, *args, **{**defaults, **kwargs})

    return forward


def unavailable(feature):
    """Returns the error for a feature that only Salt's own package has."""
    return runtime.Unavailable(f"{feature} is not available without Salt; {runtime.INSTALL_SALT}")


def refuse(helper, **arguments):
    """Raises `Unavailable` if one of `arguments`, which `helper` cannot honour, is set."""
    for name, value in arguments.items():
        if value:
            raise unavailable(f"the argument `{name}` of {helper}")
