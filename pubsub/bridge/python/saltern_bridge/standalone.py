"""The provider that runs custom modules without Salt.

`__salt__` and `__states__` hold the custom functions. They pass every other call to the minion or
master, which runs its built-in function.
"""

import contextlib
import copy
import fnmatch
import functools
import importlib
import io
import itertools
import os
import sys
from collections import abc

from . import imports
from .loader import Loader
from .provider import GRAIN_WRITERS, Provider
from .runtime import HOME, INSTALL_SALT, Unavailable
from .values import has_binary, packed, plain

# The options that modules read without a default, because Salt always sets them.
DEFAULT_OPTIONS = {
    "hash_type": "sha256",
    "pillarenv": None,
    "renderer": "jinja|yaml",
    "root_dir": "/",
    "saltenv": None,
    "test": False,
}
# The functions whose second parameter is `default`. It may be an object that JSON cannot hold.
GETTERS = {"config.get", "config.option", "grains.get", "pillar.fetch", "pillar.get"}
# The arguments that only a state run obeys, and not the state function.
CONDITIONS = {"creates", "onlyif", "retry", "unless"}


class Standalone(Provider):
    """The custom modules of a state tree, set up with the data of one minion."""

    def __init__(self, wire):
        super().__init__(wire)
        imports.install()
        self.context = {}
        # The state modules whose `mod_init` has succeeded.
        self.initialized = set()
        # The functions that cannot run in the caller, or that it has only for jobs.
        self.local_functions = {
            "defaults.merge": merge_defaults,
            "slsutil.update": update,
            "state.single": self._single_state,
        }

    def describe(self, error):
        return imports.explain(error)

    def do_start(self, environments, own, asked):
        self._copy_custom_modules(own)

    def do_setup(self, options, grains, pillar, local):
        self.grains, self.pillar = grains, pillar
        self.opts = {"extension_modules": HOME + "/own", **DEFAULT_OPTIONS, **options}
        self.opts.update(grains=grains, pillar=pillar, cachedir=HOME)
        self.roots = [self.opts["extension_modules"], HOME + "/own"]
        if local:
            # Use the umask of built-in states, not that of the minion's systemd unit.
            os.umask(0o022)
            self.opts["cachedir"] = lasting_cache(options.get("cachedir", HOME))
        else:
            # A master's process works for many minions.
            self.context = {}
            self._forget_imported_modules()

        # As in Salt, a module in `_utils` can also be imported by its name.
        sys.path += [f"{root}/utils" for root in self.roots if f"{root}/utils" not in sys.path]
        self._create_loaders()

    def do_reload(self):
        import site

        # Python leaves out a directory of libraries that did not exist when it started.
        for directory in site.getsitepackages():
            if directory not in sys.path and os.path.isdir(directory):
                site.addsitedir(directory)
        importlib.invalidate_caches()
        self._create_loaders()

    def _create_loaders(self):
        self.has = functools.lru_cache(None)(functools.partial(self.wire.ask, "has"))
        self.beacons = None

        # These loaders refer to each other, so they share one dictionary of global variables.
        pack = self.pack = {"__opts__": self.opts}
        self.functions = Loader("modules", self.roots, pack, self._built_in_function)
        self.utils = Loader("utils", self.roots, pack, functools.partial(from_package, "utils"))
        of_package = functools.partial(from_package, "serializers")
        self.serializers = Loader("serializers", self.roots, pack, of_package)
        pack.update(
            __context__=self.context,
            __grains__=self.grains,
            __pillar__=self.pillar,
            __proxy__={},
            __salt__=self.functions,
            __salt_system_encoding__="utf-8",
            __serializers__=self.serializers,
            __utils__=self.utils,
        )

        self.states = Loader("states", self.roots, dict(pack), self._built_in_state)
        self.states.set_globals(__states__=self.states)

    def _loader(self, kind, context):
        pack = {**self.pack, "__context__": context}
        if kind != "runners":
            return Loader(kind, self.roots, pack)

        # In a runner, `__salt__` holds the runners.
        pack["__salt__"] = Loader(kind, self.roots, pack, self._built_in_runner)
        return pack["__salt__"]

    def _found(self, loader, name):
        return loader[name]

    def _takes_keywords(self, function):
        return argspec(function)["kwargs"]

    # --- Built-in functions ---

    def _built_in_runner(self, name):
        from . import clients

        if name == "salt.cmd":
            return clients.call_on_master
        return clients.built_in_runner(name) if self._is_of_master(name) else None

    def _built_in_function(self, name):
        """Returns a function that runs the built-in function `name`, or None if there is none."""
        if name in self.local_functions:
            return self.local_functions[name]
        if not self.has(function=name, state=False):
            return None

        def call(*arguments, **keywords):
            if has_binary([arguments, keywords]) and not name.startswith("publish."):
                raise Unavailable(f"the built-in {name} takes no binary data; {INSTALL_SALT}")
            returned = self._call_built_in(name, arguments, keywords)

            # As in Salt, the exit code of the last command becomes that of the job.
            if returned["retcode"] or name.startswith("cmd."):
                self.context["retcode"] = returned["retcode"]
            if GRAIN_WRITERS.match(name):
                self._read_grains()

            if name in GETTERS:
                default = arguments[1] if len(arguments) > 1 else keywords.get("default")
                if repr(returned["value"]) == repr(plain(default)):
                    return default
            return returned["value"]

        return call

    def _built_in_state(self, name):
        """Returns a function that runs the built-in state `name`, or None if there is none."""
        if not self.has(function=name, state=True):
            return None

        def call(*arguments, **keywords):
            keywords.setdefault("__env__", self.states.pack.get("__env__", self.opts["saltenv"]))
            result = self.wire.ask(
                "state",
                function=name,
                arguments=packed(arguments),
                keywords={key: packed(value) for key, value in keywords.items()},
                test=bool(self.opts["test"]),
            )
            if name.startswith("grains."):
                self._read_grains()
            return result

        return call

    def _read_grains(self):
        """Updates `__grains__` after a built-in function has changed the minion's grains."""
        current = self.ask("grains.items")
        self.grains.clear()
        self.grains.update(current)

    def _single_state(self, fun, name, test=None, queue=None, concurrent=None, **keywords):
        """Implements `state.single`, by calling the state's function."""
        for key in sorted(keywords.keys() & (CONDITIONS | {"pillar", "pillarenv"})):
            raise Unavailable(f"state.single takes no {key} in a custom module; {INSTALL_SALT}")
        if test is None:
            test = self.opts["test"] or self.ask("config.get", "test", omit_opts=True) is True
        if not test:
            self.ask("__require_unfrozen__")

        module, _, function = fun.partition(".")
        low = {**keywords, "state": module, "fun": function, "name": name, "__id__": name}
        result = self._state(low, test, None, ["state", "fun", "saltenv"])
        if result["result"] is False:
            self.context["retcode"] = 2
        return {f"{module}_|-{name}_|-{name}_|-{function}": {**result, "__id__": name}}

    # --- Execution functions ---

    def do_call(self, function, arguments, keywords):
        """Runs a function. The caller sends a built-in one for the part that needs Python."""
        if function == "sdb.get":
            return {"value": self._read_database(*arguments, **keywords), "retcode": 0}
        if function in DESCRIPTIONS:
            return {"value": self._describe_functions(function, arguments), "retcode": 0}
        return super().do_call(function, arguments, keywords)

    def _describe_functions(self, function, filters):
        """Returns what a function such as `sys.doc` says about the selected custom functions."""
        loader = self.states if "state" in function else self.functions
        # Import only the modules that the filters can select.
        modules = {one.partition(".")[0] for one in filters}
        if not modules or not all(map(str.isidentifier, modules)):
            modules = {None}
        globs = [one if "." in one or "*" in one else one + ".*" for one in filters] or ["*"]

        found = {}
        for custom in (one for module in modules for one in loader.custom_modules(module)):
            for name in (f"{module}.{key}" for module in custom.names for key in custom.functions):
                if any(fnmatch.fnmatchcase(name, glob) for glob in globs) and name in loader:
                    found[name] = loader[name]

        describe = DESCRIPTIONS[function]
        return {name: describe(found[name]) for name in found} if describe else sorted(found)

    def _read_database(self, uri, strict=False):
        """Implements `sdb.get` for a driver in the tree's `_sdb`."""
        name, _, key = uri[len("sdb://") :].partition("/")
        profile = self.opts.get(name) or self.pillar.get(name)
        if not isinstance(profile, dict) or "driver" not in profile:
            raise Unavailable(f"there is no sdb profile '{name}'; add it to salt_options")
        return self._loader("sdb", self.context)[profile["driver"] + ".get"](key, profile=profile)

    # --- States ---

    def do_progress(self, running, lowstate):
        # The real run of a plan must not see what modules have noted during its dry run.
        if lowstate and self.lowstate:
            self.initialized.clear()
            self.context.clear()
            self._create_loaders()
        super().do_progress(running, lowstate)

    def _reacts(self, low):
        # A built-in `mod_watch` knows nothing about a custom function in the same module.
        if self.states.custom_function(f"{low['state']}.{low['fun']}"):
            return self.states.custom_function(low["state"] + ".mod_watch") is not None
        return super()._reacts(low)

    def _state(self, low, test, watch, engine_keys):
        if watch is not None:
            low = {**low, "sfun": low["fun"], "fun": "mod_watch", "__reqs__": {"watch": watch}}
        name = f"{low['state']}.{low['fun']}"
        try:
            with self._applying(low, test):
                self._initialize(low)
                function = self.states[name]
                if not self.states.custom_function(name):
                    # The caller knows which arguments its own function takes.
                    return function(**low)
                return checked(call_with_chunk(name, function, low, engine_keys))
        except Exception as error:
            comment = f"An exception occurred in this state: {self.describe(error)}"
            return {"name": low["name"], "result": False, "changes": {}, "comment": comment}

    @contextlib.contextmanager
    def _applying(self, low, test):
        """Sets the global variables of state modules, and the umask, for the chunk `low`."""
        variables = {
            "__env__": low.get("saltenv") or low.get("__env__") or self.opts["saltenv"] or "base",
            "__instance_id__": str(os.getpid()),
            "__low__": low,
            "__lowstate__": self.lowstate,
            "__running__": self.running,
            "__user__": self.opts.get("user"),
        }
        with contextlib.ExitStack() as undo:
            # `state.single` may run inside another state.
            outer = {key: value for key, value in self.states.pack.items() if key in variables}
            undo.callback(self.states.set_globals, **outer)
            self.states.set_globals(**variables)

            undo.callback(self.opts.update, test=self.opts["test"])
            self.opts["test"] = test
            if low.get("umask") is not None:
                undo.callback(os.umask, os.umask(int(str(low["umask"]), 8)))
            yield

    def _initialize(self, low):
        """Calls the module's `mod_init` before each of its states, until that returns True."""
        mod_init = self.states.custom_function(low["state"] + ".mod_init")
        if mod_init and low["state"] not in self.initialized and mod_init(low):
            self.initialized.add(low["state"])

    # --- Other kinds of modules ---

    def do_grains(self):
        """Returns the custom grains. Fails if one might be missing only because Salt is."""
        # Salt gives these modules no `__salt__`, so some define their own.
        pack = {key: value for key, value in self.pack.items() if key != "__salt__"}
        modules = Loader("grains", self.roots, pack).custom_modules()
        return self._collect_grains(pair for one in modules for pair in grain_functions(one))

    def _tolerates(self, error):
        return not (isinstance(error, Unavailable) or imports.lack_behind(error))

    def _ext_pillar(self, name):
        return self._loader("pillar", self.context)[name + ".ext_pillar"]

    def do_top(self, name, arguments):
        self.opts["master_tops"] = {name: arguments}
        return self._loader("tops", self.context)[name + ".top"](opts=self.opts, grains=self.grains)

    def do_render(self, environment, sls, path, source, names):
        """Passes `source` through the renderers that its first line names."""
        pipe, _, body = source.partition("\n")
        names = names or {}
        renderers = self._loader("renderers", self.context)

        data = source if pipe[2:].strip() == "py" else body
        for step in pipe[2:].split("|"):
            name, _, argline = step.strip().partition(" ")
            if name == "py":
                data = self._run_python(data, path, {"saltenv": environment, "sls": sls, **names})
            elif name in ("yaml", "json"):
                data = self.ask("slsutil.deserialize", name, data)
            else:
                given = io.StringIO(data) if isinstance(data, str) else data
                keywords = {**names, "argline": argline} if argline else names
                data = renderers[name + ".render"](given, environment, sls, **keywords)
            data = data.read() if isinstance(data, io.IOBase) else data
        return data

    def _run_python(self, source, path, names):
        """Returns the result of the function `run` in `source`, with the variables `names`."""
        file = f"{HOME}/sls/{path or 'text'}"
        variables = {**self.pack, "__env__": names["saltenv"], "__sls__": names["sls"]}
        variables.update(grains=self.grains, pillar=self.pillar, opts=self.opts)
        variables.update(names)

        # The file may define the same names for linters, but it may also import `salt`.
        module = {"__name__": "salt_sls", "__file__": file, "salt": self.functions, **variables}
        exec(compile(source, file, "exec"), module)
        module.update(variables)
        if "run" not in module:
            raise Unavailable("the file has no function run(); define one that returns its data")
        return module["run"]()

    def do_survey(self, source):
        from .survey import needs

        return [one for one in needs(source) if one["name"] not in self.local_functions]


def grain_functions(custom):
    """Yields the name and the function of each grain of a module, which the caller calls at once.

    Raises `Unavailable` if the module or a function has met a lack, even if it caught the error.
    """
    if custom.needs_salt:
        raise Unavailable(custom.failure())

    for key, function in custom.functions.items():
        imports.lacks.clear()
        yield f"{custom.stem}.{key}", function
        lack = custom.caught_lack()
        if lack:
            raise Unavailable(f"{custom.path}: {imports.advice_for(lack)}")


def lasting_cache(data_dir):
    """Returns the `cachedir` of a minion's modules, which is temporary if it cannot be written."""
    directory = data_dir + "/python-cache"
    with contextlib.suppress(OSError):
        os.mkdir(directory, 0o700)
    return directory if os.access(directory, os.W_OK) else HOME


def from_package(kind, name):
    """Returns the function `salt.KIND.NAME` of the small package, or None."""
    try:
        return functools.reduce(getattr, [kind, *name.split(".")], importlib.import_module("salt"))
    except AttributeError:
        return None


def update(dest, upd, recursive_update=True, merge_lists=False):
    """Implements `slsutil.update`, which changes its first argument."""
    return from_package("utils", "dictupdate.update")(dest, upd, recursive_update, merge_lists)


def merge_defaults(dest, src, merge_lists=False, in_place=True, convert_none=True):
    """Implements `defaults.merge`, which changes its first argument."""
    if convert_none:
        dest, src = ({} if value is None else value for value in (dest, src))
    return update(dest if in_place else copy.deepcopy(dest), src, merge_lists=merge_lists)


def argspec(function):
    """Returns the parameters of `function` in the form of `sys.argspec`."""
    import inspect

    parameters = inspect.signature(function).parameters.values()
    named = [one for one in parameters if one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD)]
    return {
        "args": [one.name for one in named] or None,
        "defaults": [one.default for one in named if one.default is not one.empty] or None,
        "varargs": any(one.kind == one.VAR_POSITIONAL for one in parameters) or None,
        "kwargs": any(one.kind == one.VAR_KEYWORD for one in parameters) or None,
    }


def docstring(function):
    return function.__doc__


# The functions that describe other functions, each with what it says about one besides its name.
DESCRIPTIONS = {
    "sys.argspec": argspec,
    "sys.doc": docstring,
    "sys.list_functions": None,
    "sys.list_state_functions": None,
    "sys.state_argspec": argspec,
    "sys.state_doc": docstring,
}


def call_with_chunk(name, function, low, engine_keys):
    """Calls the state `function`, which has this `name`, with its part of the chunk `low`.

    The `engine_keys`, such as `require`, are passed only to a parameter of that name.
    """
    parameters = argspec(function)
    keywords = {}
    for key, value in low.items():
        is_internal = key in engine_keys or (key.startswith("__") and key != "__reqs__")
        if key in (parameters["args"] or ()) or (parameters["kwargs"] and not is_internal):
            keywords[key] = value
        elif not is_internal:
            raise Unavailable(f"'{key}' is an invalid keyword argument for '{name}'; remove it")

    # As in Salt, the required arguments go by position. Decorators rely on that.
    names = parameters["args"] or []
    required = names[: len(names) - len(parameters["defaults"] or ())]
    arguments = [keywords.pop(key) for key in itertools.takewhile(keywords.__contains__, required)]
    return function(*arguments, **keywords)


def checked(result):
    """Returns the `result` of a state function, with its comment as one text."""
    if not isinstance(result, abc.Mapping):
        raise Unavailable(f"the function returned a {type(result).__name__}; return a dictionary")
    missing = [key for key in ("name", "result", "changes", "comment") if key not in result]
    if missing:
        raise Unavailable(f"the function's result lacks {', '.join(missing)}; return all four keys")
    if not isinstance(result["changes"], abc.Mapping):
        raise Unavailable("the changes in the function's result are not a dictionary")

    comment = result["comment"]
    return {
        **result,
        "result": None if result["result"] is None else bool(result["result"]),
        "comment": "\n".join(map(str, comment)) if isinstance(comment, list) else comment,
    }
