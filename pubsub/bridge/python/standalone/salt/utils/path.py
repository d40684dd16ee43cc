"""Helpers that find programs and handle paths."""

import os

from salt.exceptions import CommandNotFoundError
from salt.utils.stringutils import to_str

# The directories that are searched after those of `PATH`, which is often short in a service.
_SYSTEM_DIRECTORIES = "/sbin /bin /usr/sbin /usr/bin /usr/local/sbin /usr/local/bin".split()

islink = os.path.islink
os_walk = os.walk
readlink = os.readlink


def which(exe=None):
    """Returns the path of a program, or `None` if it is not installed."""
    if not exe:
        return None

    directories = os.get_exec_path() + _SYSTEM_DIRECTORIES
    candidates = [exe] if "/" in exe else [join(directory, exe) for directory in directories]
    for path in candidates:
        if os.path.isfile(path) and os.access(path, os.X_OK):
            return path
    return None


def which_bin(exes):
    """Returns the path of the first of these programs that is installed, or `None`."""
    return next(filter(None, map(which, exes or ())), None)


def check_or_die(command):
    """Raises `CommandNotFoundError` if a program is not installed."""
    if which(command) is None:
        raise CommandNotFoundError(f"'{command}' is not in the path")


def join(*parts, use_posixpath=False):
    """Joins and normalises paths. An absolute part does not discard those before it.

    Both values of `use_posixpath` mean the same outside Windows.
    """
    if not parts:
        return ""
    first, *rest = (os.path.normpath(to_str(part)) for part in parts)
    return os.path.normpath(os.path.join(first, *(part.lstrip("/") for part in rest)))
