"""Decorators for the functions of custom modules."""

import functools
import sys


def depends(*dependencies, fallback_function=None, retcode=None, nonzero_retcode=False):
    """Hides a function, or replaces it with `fallback_function`, if a dependency is missing.

    A dependency is a boolean, or a name that the module has defined or imported by then. With
    `retcode` or `nonzero_retcode`, it is a command that has to exit that way.
    """
    module_names = sys._getframe(1).f_globals

    def is_met(dependency):
        if retcode is None and not nonzero_retcode:
            return dependency is True or dependency in module_names
        code = _exit_code(dependency)
        return code is not None and (code != 0 if retcode is None else code == retcode)

    def decorate(function):
        missing = [str(dependency) for dependency in dependencies if not is_met(dependency)]
        if missing and fallback_function:
            return fallback_function
        if missing:
            # The loader hides a function with this attribute, and shows the text as the reason.
            function._unavailable = "it has an unmet dependency: " + ", ".join(missing)
        return function

    return decorate


def memoize(func):
    """Remembers the results of a function. Arguments are the same if their text is the same."""
    results = {}

    @functools.wraps(func)
    def remembering(*args, **kwargs):
        key = (*map(str, args), *sorted((name, str(value)) for name, value in kwargs.items()))
        if key not in results:
            results[key] = func(*args, **kwargs)
        return results[key]

    return remembering


def _exit_code(command):
    """Runs `command` without a shell. Returns its exit code, or `None` if it cannot start."""
    import shlex
    from subprocess import DEVNULL, call

    try:
        return call(shlex.split(command), stdin=DEVNULL, stdout=DEVNULL, stderr=DEVNULL)
    except OSError:
        return None
