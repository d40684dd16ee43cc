"""Replaces the fixtures `modules`, `states` and `loaders` with calls of `salt-call --local`."""

import functools
import os
import shutil
import tempfile

import saltfactories.utils.functional as factories
import saltfactories.utils.markers

from . import programs

StockLoaders = factories.Loaders

# The fixtures wrap the returns of these functions in classes with convenient attributes.
SINGLE_STATE_FUNCTIONS = ["state.single", "state.sls_id"]
MULTI_STATE_FUNCTIONS = [
    f"state.{name}" for name in "apply high highstate sls template template_str test top".split()
]


class Loader:
    """A set of functions that are found as `loader.file.touch` or as `loader["file.touch"]`."""

    def __init__(self, call, contains, prefix=""):
        self._call = call
        self._contains = contains
        self._prefix = prefix

    def __getattr__(self, name):
        if name.startswith("__"):
            raise AttributeError(name)
        return self[name] if self._prefix else Loader(self._call, self._contains, f"{name}.")

    def __getitem__(self, name):
        return functools.partial(self._call, self._prefix + name)

    def __contains__(self, name):
        return self._contains(self._prefix + name)


class Loaders:
    """The replacement for the class of the same name in pytest-salt-factories."""

    def __init__(self, opts, loaded_base_name=None):
        self.opts = opts
        self.context = {}
        self.modules = Loader(self._call_function, self._has_function)
        self.states = Loader(self._apply_state, lambda name: True)
        self._loaded_base_name = loaded_base_name
        self._directory = tempfile.mkdtemp(prefix="saltern-")

    @functools.cached_property
    def _stock(self):
        """Stock Salt's loaders, which take seconds to start."""
        return StockLoaders(dict(self.opts), loaded_base_name=self._loaded_base_name)

    @property
    def grains(self):
        return self.modules.grains.items()

    @property
    def pillar(self):
        return self.modules.pillar.items(unmask=True)

    @property
    def utils(self):
        return self._stock.utils

    @property
    def serializers(self):
        return self._stock.serializers

    def reload_all(self):
        """Does nothing, because each call starts a new process."""

    def refresh_pillar(self):
        """Does nothing, because each call renders the pillar."""

    def reset_state(self):
        """Empties the caches after each test, as the replaced class does."""
        shutil.rmtree("/var/cache/saltern-minion", ignore_errors=True)
        shutil.rmtree(self.opts["cachedir"], ignore_errors=True)
        os.makedirs(self.opts["cachedir"], exist_ok=True)
        programs.forget_owed_reactions(f"{self._directory}/data")
        if "_stock" in vars(self):
            self._stock.reset_state()

    def _has_function(self, name):
        # A test that asks for a function which Saltern lacks has to fail instead of being skipped.
        return name in programs.built_in_functions() or name in self._stock.modules

    def _call_function(self, name, /, *args, **kwargs):
        # Python names such as `state.apply_` avoid keywords.
        function = name.rstrip("_")
        if programs.needs_stock_salt(function):
            return self._stock.modules[name](*args, **kwargs)

        # A call from Python gets no shell by default, unlike one from the command line. A call
        # from a template follows the same rule as one from Python. Tests pass `__pub_jid` to
        # imitate the command line.
        is_job = kwargs.pop("__pub_jid", None) is not None
        if function == "cmd.run" and not is_job and "python_shell" not in kwargs:
            template = "{{ salt['cmd.run'](*positional, **named) | json }}"
            kwargs = {"string": template, "positional": args, "named": kwargs}
            function, args = "slsutil.renderer", []

        value = programs.call_locally(self.opts, self._directory, function, args, kwargs)
        if function in SINGLE_STATE_FUNCTIONS:
            return factories.StateResult(value)
        if function in MULTI_STATE_FUNCTIONS:
            return factories.MultiStateResult(value)
        return value

    def _apply_state(self, function, /, *args, **kwargs):
        return self._call_function("state.single", function, *args, **kwargs)


def install():
    factories.Loaders = Loaders
    # The marker `requires_salt_modules` would skip the tests of functions that Saltern lacks.
    saltfactories.utils.markers.check_required_loader_attributes = lambda *_: set()
