"""Decorators for functions that need a program. Each call looks for the program again."""

import functools

from salt.exceptions import CommandNotFoundError
from salt.utils import path


def which(exe):
    """Makes a function raise `CommandNotFoundError` while the program is missing."""
    return _needing_one_of([exe], f"The '{exe}' binary was not found in $PATH.")


def which_bin(exes):
    """Makes a function raise `CommandNotFoundError` while all the programs are missing."""
    names = list(map(repr, exes))
    return _needing_one_of(exes, f"None of provided binaries({names}) were found in $PATH.")


def _needing_one_of(programs, message):
    def decorate(function):
        @functools.wraps(function)
        def checked(*args, **kwargs):
            if not path.which_bin(programs):
                raise CommandNotFoundError(message)
            return function(*args, **kwargs)

        return checked

    return decorate
