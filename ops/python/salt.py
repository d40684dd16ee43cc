"""Provides the package saltern_client under the name `salt`, unless a real Salt is installed.

This is a single file and not a package, so it shares no path with Salt, and Python prefers Salt's
package in the same directory. If this file is earlier on the search path, it imports Salt instead.
"""
import importlib.util
import sys


class _UnsupportedModules:
    """An import hook that explains why the other modules of Salt are missing."""

    @staticmethod
    def find_spec(name, path=None, target=None):
        if name.startswith("salt."):
            raise ModuleNotFoundError(
                f"cannot import {name}: this Python has saltern-client and not Salt, so only "
                "salt.client, salt.runner, salt.config and salt.exceptions exist; use a Python "
                "with Salt for anything else",
                name=name,
            )


try:
    from saltern_client import client, config, exceptions, runner
except ImportError as _error:
    _spec = getattr(_error, "real_salt", None)
    if _spec is None:
        raise
    sys.modules["salt"] = importlib.util.module_from_spec(_spec)
    _spec.loader.exec_module(sys.modules["salt"])
else:
    __path__ = []
    for _module in (client, config, exceptions, runner):
        sys.modules[_module.__name__.replace("saltern_client", "salt")] = _module
    sys.meta_path.append(_UnsupportedModules)
