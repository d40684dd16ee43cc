"""Loads custom modules without Salt, by the conventions that Salt documents for them.

These are `__virtual__`, `__virtualname__`, `__virtual_aliases__`, `__func_alias__`, `__load__` and
`__init__`. A file is imported only when a function that it may define is looked up.
"""

import functools
import importlib.util
import logging
import os
import sys
from collections import abc

from . import imports
from .provider import virtual_names
from .runtime import INSTALL_SALT, Unavailable, with_tree_paths

# The start of the name of every custom module in `sys.modules` and in its log messages.
PREFIX = "salt_custom_"


class MissingFunction(Unavailable, KeyError):
    """The error for a lookup that fails. Modules catch it as a `KeyError`."""

    __str__ = Exception.__str__


class CustomModule:
    """One file or package in a directory such as `_modules`."""

    def __init__(self, kind, stem, path):
        self.kind, self.stem, self.path = kind, stem, path
        # The words in the source that may be the module's name.
        self.possible_names = {stem, *(virtual_names(path) or ())}
        self.is_tried = False
        # The Python module, its names, and its public functions. They are set if it has loaded.
        self.module, self.names, self.functions = None, (), {}
        # The reason why the module has not loaded, and whether it might have loaded under Salt.
        self.problem, self.needs_salt = None, False

    def load(self, pack):
        """Imports the module with the global variables `pack`, unless that has been tried."""
        if self.is_tried:
            return
        self.is_tried = True

        imports.lacks.clear()
        try:
            self._register(self._import(pack))
        except (Exception, SystemExit) as error:
            self.problem = imports.explain(error)
            self.needs_salt = isinstance(error, Unavailable) or bool(imports.lack_behind(error))
            logging.warning("%s", self.failure())

        # A module often catches the error of an import, and then declines in `__virtual__`.
        # A grains module may simply return less.
        may_hide_lack = self.problem or self.kind == "grains"
        lack = self.caught_lack() if may_hide_lack and not self.needs_salt else None
        if lack:
            self.problem, self.needs_salt = imports.advice_for(lack), True

    def failure(self):
        """Returns the message for a module that has not loaded."""
        return f"{with_tree_paths(self.path)} is not loaded: {self.problem}"

    def caught_lack(self):
        """Returns a recorded lack for which the importing file has no alternative, or None."""
        for lack, path in list(imports.lacks.items()):
            from .survey import needs

            with open(path or self.path, "rb") as file:
                if any(need["name"] == lack for need in needs(file.read())):
                    return lack
        return None

    def _import(self, pack):
        name = f"{PREFIX}{self.kind}_{self.stem}"
        # The submodules of a package may hold on to the data of the previous minion.
        for stale in [other for other in sys.modules if other.startswith(name + ".")]:
            del sys.modules[stale]

        spec = importlib.util.spec_from_file_location(name, self.path)

        # A module may import its neighbours, as `other` or as `.other`.
        directory = os.path.dirname((spec.submodule_search_locations or [self.path])[0])
        spec.submodule_search_locations = spec.submodule_search_locations or [directory]
        module = sys.modules[name] = importlib.util.module_from_spec(spec)
        vars(module).update(pack)
        sys.path.append(directory)
        try:
            spec.loader.exec_module(module)
        finally:
            sys.path.remove(directory)

        # A module's own `__opts__` holds defaults. It defines the other names only for linters.
        for key, value in list((vars(module).get("__opts__") or {}).items()):
            pack["__opts__"].setdefault(key, value)
        vars(module).update(pack)
        for imported in [other for other in sys.modules if other.startswith(name + ".")]:
            vars(sys.modules[imported]).update(pack)
        if "__init__" in vars(module):
            vars(module)["__init__"](pack["__opts__"])
        return module

    def _register(self, module):
        """Records the names and the functions of `module`, unless its `__virtual__` declines."""
        variables = vars(module)
        name, reason = self.stem, None
        if "__virtual__" in variables:
            name = module.__virtual__()
            if isinstance(name, tuple):
                name, reason = (name + (None,))[:2]
            if not name:
                self.problem = "its __virtual__ returned False" + (f": {reason}" if reason else "")
                return
            if not isinstance(name, str):
                name = variables.get("__virtualname__", self.stem)

        self.module = module
        self.names = (name, *variables.get("__virtual_aliases__", ()))
        aliases = variables.get("__func_alias__", {})
        for key in variables.get("__load__", sorted(variables)):
            if not key.startswith("_") and is_own_function(variables[key]):
                self.functions[aliases.get(key, key)] = variables[key]


def is_own_function(value):
    """Returns whether a custom module has defined `value`, and not imported it from a library."""
    while isinstance(value, functools.partial):
        value = value.func
    return (
        callable(value)
        and not isinstance(value, type)
        and str(getattr(value, "__module__", "")).startswith(PREFIX)
        and not hasattr(value, "_unavailable")
    )


class Loader(abc.MutableMapping):
    """A dictionary such as `__salt__`, from `module.function` to a function.

    It has the custom modules in the directory `kind` of each of the `roots`, of which the first
    wins. `pack` holds their global variables, and must have `__opts__`. `built_in` takes any other
    name, and returns its function or None. Iteration yields only the custom functions.

    The functions of a module that needs Salt count as present, and fail when they are called.
    """

    def __init__(self, kind, roots, pack, built_in=lambda name: None):
        imports.install()
        self.pack = pack
        self._built_in = built_in
        # The functions that modules have put into this dictionary themselves.
        self._assigned = {}
        self._disabled = pack["__opts__"].get("disable_" + kind) or ()

        paths = {}
        for directory in filter(os.path.isdir, (f"{root}/{kind}" for root in roots)):
            for entry in sorted(os.listdir(directory)):
                stem, extension = os.path.splitext(entry)
                path = f"{directory}/{entry}" + ("" if extension == ".py" else "/__init__.py")
                if not entry.startswith(("_", ".")) and os.path.isfile(path):
                    paths.setdefault(stem, path)
        self._modules = [CustomModule(kind, stem, path) for stem, path in paths.items()]

    def custom_modules(self, name=None):
        """Imports and returns the modules that may be called `name`, or else all of them."""
        found = [one for one in self._modules if name is None or name in one.possible_names]
        found = [one for one in found if one.stem not in self._disabled]
        for custom in found:
            custom.load(self.pack)
        return sorted(found, key=lambda custom: custom.stem != name)

    def custom_function(self, name):
        """Returns the function `name` of a custom module, or None."""
        module, _, function = name.partition(".")
        modules = [] if module in self._disabled else self.custom_modules(module)
        for custom in modules:
            if module in custom.names and function in custom.functions:
                return custom.functions[function]

        for custom in modules:
            if custom.needs_salt and defines(custom.path, function):
                return failing(custom.failure())
        return None

    def set_globals(self, **variables):
        """Sets global variables in the modules that are loaded now, and in later ones."""
        self.pack.update(variables)
        for custom in self._modules:
            if custom.module:
                vars(custom.module).update(variables)

    def missing_fun_string(self, name):
        """Returns the reason why there is no function `name`."""
        modules = self.custom_modules(name.partition(".")[0])
        reasons = [custom.failure() for custom in modules if custom.problem] or [
            "It is not built in, and no custom module defines it; check its name. If it is one of "
            f"Salt's, {INSTALL_SALT}"
        ]
        return f"'{name}' is not available. {reasons[0]}"

    def __getitem__(self, name):
        name = str(name)
        function = self._assigned.get(name) or self.custom_function(name) or self._built_in(name)
        if function is None:
            raise MissingFunction(self.missing_fun_string(name))
        return function

    def __setitem__(self, name, function):
        self._assigned[name] = function

    def __delitem__(self, name):
        del self._assigned[name]

    def __iter__(self):
        modules = self.custom_modules()
        names = {f"{name}.{key}" for one in modules for name in one.names for key in one.functions}
        return iter(sorted(names))

    def __len__(self):
        return sum(1 for _ in self)

    def __bool__(self):
        return True

    def __getattr__(self, module):
        if module.startswith("_"):
            raise AttributeError(module)
        return Functions(self, module)


class Functions:
    """The functions of one module as attributes, as in `__salt__.cmd.run`."""

    def __init__(self, loader, module):
        self._loader, self._module = loader, module

    def __getattr__(self, function):
        if function.startswith("_"):
            raise AttributeError(function)
        return self._loader[f"{self._module}.{function}"]


def defines(path, function):
    """Returns whether the source at `path` seems to define `function`, perhaps as `function_`."""
    starts = (f"def {function}(", f"def {function}_(", f"{function} =")
    with open(path, encoding="utf-8", errors="replace") as file:
        return any(line.startswith(starts) for line in file)


def failing(message):
    """Returns a function that takes any arguments, and raises `Unavailable` with `message`."""

    def fail(*_arguments, **_keywords):
        raise Unavailable(message)

    return fail
