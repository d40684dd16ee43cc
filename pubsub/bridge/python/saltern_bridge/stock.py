"""The provider that runs the loaders, the State class and the renderers of the installed Salt."""

import contextlib
import contextvars
import copy
import fnmatch
import functools
import hashlib
import importlib
import os
import re
import sys
from collections import Counter

from .fileserver import Files
from .provider import GRAIN_WRITERS, Provider, virtual_names
from .runtime import HOME, MASTER_ID, Unavailable, create
from .values import plain

# The keys of a low chunk that are meant for the state engine, and that a release of Salt may lack.
ENGINE_KEYS = re.compile(r"__\w+__|no_log")
# The functions of Salt that apply states, which a frozen minion must not run.
STATE_RUNNERS = re.compile(
    r"state\.(apply|highstate|sls|sls_id|top|single|high|low|template|template_str|pkg|run_request"
    r"|orchestrate)$"
)
# Those of them that apply their states in spite of `test=True`.
WITHOUT_DRY_RUN = {"state.low", "state.run_request", "state.template", "state.template_str"}


def ordered(value):
    """Converts the maps in `value` to the type that Salt's YAML renderer produces.

    The `yaml` filter would sort the keys of any other map type.
    """
    import salt.renderers.yaml

    if isinstance(value, dict):
        return salt.renderers.yaml.OrderedDict((key, ordered(item)) for key, item in value.items())
    return [ordered(item) for item in value] if isinstance(value, list) else value


class Stock(Provider):
    """Salt's loaders, set up with the data of one minion."""

    # Salt replaces these when it reloads its modules.
    opts = property(lambda self: self.state.opts)
    context = property(lambda self: self.state.state_con)
    functions = property(lambda self: self.state.functions)
    states = property(lambda self: self.state.states)

    def __init__(self, wire):
        super().__init__(wire)
        # The grains that Salt itself has found on this host.
        self.found_grains = None
        # The functions that SLS files have passed to `cmd.call`, by their placeholder string.
        self.callables = {}

    def do_start(self, environments, own, asked):
        import salt.config
        import salt.features
        import salt.fileserver
        import salt.loader.lazy
        import salt.pillar
        import salt.state
        import salt.template

        self.salt, self.files = salt, Files(self.wire, environments, self.inputs)
        salt.fileserver.FSChan = lambda *_args, **_kwargs: self.files
        if not any(path == "_modules/vault.py" for _, path in own):
            asked = [*asked, "vault.read_secret", "vault.list_secrets"]
        self._redirect_vault_urls()
        self._redirect_to_caller(re.compile("|".join(map(fnmatch.translate, asked))))
        self._speed_up_missing_lookups()
        engines = importlib.import_module("salt.utils.templates").TEMPLATE_REGISTRY
        engines.update({name: self._recording_output(engine) for name, engine in engines.items()})
        # Since 3008, Salt masks pillar data for modules by default. Turn that off.
        with contextlib.suppress(ImportError):
            import salt.utils.secret

            salt.utils.secret.mask_pillar = contextvars.ContextVar("mask_pillar", default=False)
        self._copy_custom_modules(own)

    def _recording_output(self, engine):
        """Wraps a template engine so that its output is recorded as an input of the state.

        A plan must detect changed output even if no diff shows it.
        """

        @functools.wraps(engine)
        def render(*args, **kwargs):
            rendered = engine(*args, **kwargs)
            if rendered["result"] and (kwargs.get("to_str") or kwargs.get("string")):
                self.inputs.add(hashlib.sha256(ascii(rendered["data"]).encode()).hexdigest())
            elif rendered["result"]:
                # If `to_str` was passed by position, the data is the text itself and not a path.
                with contextlib.suppress(OSError, TypeError, ValueError):
                    self.inputs.add(self.salt.utils.hashutils.get_hash(rendered["data"], "sha256"))
            return rendered

        return render

    def _speed_up_missing_lookups(self):
        """Speeds up the lookup of functions that do not exist.

        A module can take any virtual name, so Salt spends seconds loading all modules before it
        reports a missing function. This loads only those whose source could give them the name.
        Nearly every tree has such lookups, for example for a database that only some hosts have.
        """
        loader_class = self.salt.loader.lazy.LazyLoader
        candidates, names = loader_class._iter_files, functools.lru_cache(None)(virtual_names)

        def iter_files(loader, module):
            for file in candidates(loader, module):
                if (
                    module in file
                    or (found := names(loader.file_mapping[file][0])) is None
                    or module in found
                ):
                    yield file

        loader_class._iter_files = iter_files

    def _redirect_vault_urls(self):
        """Has the caller resolve the `sdb://` URLs of Vault, because Salt has no token here."""
        sdb = importlib.import_module("salt.utils.sdb")
        original = sdb.sdb_get

        def resolve(uri, opts, *args, **kwargs):
            found = isinstance(uri, str) and re.match(r"sdb://([^/]+)/.", uri)
            profile = found and (opts.get(found[1]) or opts.get("pillar", {}).get(found[1]))
            if hasattr(profile, "get") and profile.get("driver") == "vault":
                return self.ask("sdb.get", uri, strict=True)
            return original(uri, opts, *args, **kwargs)

        sdb.sdb_get = resolve

    def _redirect_to_caller(self, asked):
        """Redirects the two ways in which Salt's code reaches a daemon: functions and the pillar.

        Functions are patched in the loader class, because Salt creates new loaders at any time, for
        example in `state.single` and on reloads.
        """
        from . import clients

        bridge, found = self, self.salt.loader.lazy.LazyLoader.__getitem__

        def getitem(loader, name):
            if loader.tag == "runners" and isinstance(name, str) and bridge._is_of_master(name):
                return clients.built_in_runner(name)
            if loader.tag != "module" or not isinstance(name, str):
                return found(loader, name)
            # These functions notify a daemon that caches data between runs, and there is none here.
            if name.startswith("saltutil.refresh_"):
                return lambda *_args, **_kwargs: True
            if asked.match(name):
                return lambda *args, **kwargs: bridge.ask(name, *args, **kwargs)
            if STATE_RUNNERS.match(name):
                return bridge._unless_frozen(name, found(loader, name))
            return (
                bridge._reporting_grains(found(loader, name))
                if GRAIN_WRITERS.match(name)
                else found(loader, name)
            )

        class Pillar:
            def __init__(self, *_args, pillar_override=None, **_kwargs):
                self.override = pillar_override or {}

            def compile_pillar(self, *_args, **_kwargs):
                return bridge.salt.utils.dictupdate.merge(
                    copy.deepcopy(bridge.pillar), self.override
                )

            def destroy(self):
                pass

        self.salt.loader.lazy.LazyLoader.__getitem__ = getitem
        self.salt.pillar.get_pillar = Pillar

    def _unless_frozen(self, name, function):
        """Wraps `function`, which applies states, so that it fails on a frozen minion."""

        @functools.wraps(getattr(function, "func", function))
        def wrapper(*args, **kwargs):
            test = kwargs.get("test")
            if test and name in WITHOUT_DRY_RUN:
                test = None
            if not (self.test if test is None else test):
                self.ask("__require_unfrozen__")
            return function(*args, **kwargs)

        return wrapper

    def _reporting_grains(self, function):
        """Wraps `function` so that the grains it changes are reported to the minion."""

        @functools.wraps(getattr(function, "func", function))
        def wrapper(*args, **kwargs):
            before = plain(self.state.functions["grains.items"]())
            result = function(*args, **kwargs)
            after = plain(self.state.functions["grains.items"]())
            for key in before.keys() - after.keys():
                self.ask("grains.setval", key, None, destructive=True)
            for key in (key for key in after if before.get(key) != after[key]):
                self.ask("grains.setval", key, after[key])
            return result

        return wrapper

    def do_setup(self, options, grains, pillar, local):
        """Creates new loaders. They load a module when one of its functions is first called."""
        config = self.salt.config
        opts = config.apply_minion_config(
            {
                "extension_modules": HOME + "/own",
                "enable_fqdns_grains": False,
                **options,
                # Override the options, so that no master and no daemon directories are used.
                "root_dir": "/",
                "cachedir": HOME,
                "sock_dir": HOME + "/sock",
                "pki_dir": HOME + "/pki",
                "config_dir": HOME,
                "conf_file": HOME + "/minion",
                "utils_dirs": [],
                "file_client": "local",
                "local": True,
                "multiprocessing": False,
                "master_type": "disable",
            },
            config.DEFAULT_MINION_OPTS.copy(),
        )
        self.salt.features.setup_features(opts)
        if not local:
            # A master loads the tree's modules beside those of `extension_modules`.
            opts["module_dirs"] = [*opts["module_dirs"], HOME + "/own/modules"]
            opts["utils_dirs"] = [*opts["utils_dirs"], HOME + "/own/utils"]
            if HOME + "/own/utils" not in sys.path:
                sys.path.append(HOME + "/own/utils")
            self._forget_imported_modules()
        if local:
            # Use the umask of built-in states, not that of the minion's systemd unit.
            os.umask(0o022)
            # Modules decide whether to load from grains that only Salt detects. The tree's custom
            # grains are loaded later, by `do_grains`.
            self.found_grains = self.found_grains or self.salt.loader.grains(
                {**opts, "extension_modules": HOME + "/none"}
            )
            of_salt = {
                key: value
                for key, value in self.found_grains.items()
                if key.startswith(("salt", "python"))
            }
            grains = {**self.found_grains, **grains, **of_salt}
        pillar = dict(ordered(pillar))
        opts["grains"], opts["pillar"] = grains, copy.deepcopy(pillar)
        self.pillar, self.test = pillar, bool(opts["test"])
        self.state = self.salt.state.State(opts, initial_pillar=opts["pillar"])
        self.beacons = None
        self._replace_clients(local)

    def do_call(self, function, arguments, keywords):
        if not function.startswith("__filter__."):
            return super().do_call(function, arguments, keywords)
        return {
            "value": self._filter(function.partition(".")[2], arguments, keywords),
            "retcode": 0,
        }

    def _takes_keywords(self, function):
        return importlib.import_module("salt.utils.args").get_function_argspec(function).keywords

    def _filter(self, name, arguments, keywords):
        import jinja2, salt.utils.decorators.jinja, salt.utils.jinja, salt.utils.templates  # noqa: E401

        jinja = jinja2.Environment(extensions=[salt.utils.jinja.SerializerExtension])
        jinja.filters.update(salt.utils.decorators.jinja.JinjaFilter.salt_jinja_filters)
        return jinja.call_filter(name, arguments[0], arguments[1:], keywords)

    def do_lacks(self, function, state):
        return None if function.startswith("__filter__.") else super().do_lacks(function, state)

    def _state(self, low, test, watch, engine_keys):
        if low["state"] == "cmd" and (
            low["fun"] == "call" or low["fun"] == "wait_call" and watch is not None
        ):
            # Salt would call the function even in test mode.
            if test:
                return {
                    "result": None,
                    "changes": {"call": low["name"]},
                    "comment": f"{low['name']} would be called",
                }
            low = {**low, "func": self._callable(low)}
        low = self._without_unknown_keys(low)
        if watch is not None:
            low = {**low, "sfun": low["fun"], "fun": "mod_watch", "__reqs__": {"watch": watch}}
        before = self.test
        self._set_test(test)
        try:
            self.state._mod_init(low)
            return plain(self.state.call(dict(ordered(low)), self.lowstate, self.running))
        finally:
            self._set_test(before)

    def _without_unknown_keys(self, low):
        """Removes the keys of the state engine that the installed Salt does not know.

        Salt would pass them to the state function, which fails unless it has `**kwargs`.
        """
        known = self.salt.state.STATE_INTERNAL_KEYWORDS
        return {
            key: value
            for key, value in low.items()
            if key in known or not ENGINE_KEYS.fullmatch(key)
        }

    def _callable(self, low):
        """Returns the function of a `cmd.call`, and renders its SLS again if necessary."""
        environment, stem = low["__env__"], low["__sls__"].replace(".", "/")
        for path in (stem + ".sls", stem + "/init.sls"):
            if low.get("func") not in self.callables and (
                found := self.files.path(environment, path)
            ):
                with open(found, encoding="utf-8") as file:
                    self.do_render(environment, low["__sls__"], path, file.read(), None)
        if low.get("func") not in self.callables:
            raise Unavailable(
                "argument func must be a Python function, which only an SLS in Python can pass"
            )
        return self.callables[low["func"]]

    def _set_test(self, test):
        """Sets the `test` option in every copy of the options.

        Every loader has its own copy, and in some Salt releases so does every module.
        """
        if test == self.test:
            return
        self.test = test
        state = self.state
        # This attribute exists since 3008. getattr would look for a module of that name.
        inner = vars(state.functions).get("_dunder_salt")
        loaders = [state.functions, inner, state.states, state.utils]
        copies = [state.opts] + [
            opts
            for loader in loaders
            if loader is not None
            for opts in (loader.opts, loader.pack.get("__opts__"))
        ]
        copies += [
            getattr(module, "__opts__", None)
            for name, module in list(sys.modules.items())
            if name.startswith("salt.loaded.")
        ]
        for opts in copies:
            if isinstance(opts, dict):
                opts["test"] = test

    def do_render(self, environment, sls, path, source, names):
        opts, template, first = self.state.opts, self.salt.template, source.partition("\n")[0]
        if first.startswith("#!") and not first.startswith("#!/"):
            pipe = first[2:].strip()
            for step in template.OLD_STYLE_RENDERERS.get(pipe, pipe).split("|"):
                # Salt would treat an SLS with an unknown renderer as empty. The caller says
                # whether that is safe, and then warns.
                if (name := step.strip().partition(" ")[0]) not in self.state.rend:
                    if "__may_be_empty__" in (names or {}):
                        return None
                    raise Unavailable(
                        f"Salt {self.salt.version.__version__} has no renderer '{name}' on this "
                        "machine; check the name, or install the renderer"
                    )
        with create(
            os.path.join(HOME, "sls", os.path.normpath("/" + (path or "text")).lstrip("/"))
        ) as file:
            file.write(source.encode())
        render = functools.partial(
            template.compile_template,
            file.name,
            self.state.rend,
            opts["renderer"],
            opts["renderer_blacklist"],
            opts["renderer_whitelist"],
            environment,
            sls,
            rendered_sls=set(),
            **(names or {}),
        )
        try:
            data = (
                self._with_pydsl(render)
                if first.startswith("#!") and "pydsl" in first
                else render()
            )
        finally:
            os.remove(file.name)
        self._keep_callables(data, f"{environment}:{sls}")
        return data

    def do_template(self, environment, path, names):
        file, _, problem = self.state.functions["file.get_managed"](
            names["name"],
            "jinja",
            "salt://" + path,
            "",
            None,
            None,
            None,
            None,
            None,
            environment,
            dict(ordered(names)),
            None,
        )
        if problem:
            raise Unavailable(problem)
        try:
            with open(file, encoding="utf-8", newline="") as rendered:
                return rendered.read()
        finally:
            os.remove(file)

    def _with_pydsl(self, render):
        """Calls `render` inside the HighState that the pydsl renderer expects.

        pydsl copies the states of every included SLS into its own. They are turned back into
        includes, so that an SLS that is also included elsewhere is declared only once.
        """
        from salt.utils import pydsl

        counts, includes = Counter(), []

        def next_id():
            """Returns an ID for an unnamed state that is equal in every plan, run and include."""
            owner = pydsl.Sls.get_render_stack()[-1].name
            counts[owner] += 1
            return f"{owner}-{counts[owner]}"

        pydsl._uuid = next_id

        class Run(self.salt.state.HighState):
            # The caller handles the top file.
            def get_top(self):
                return {}

            def render_state(self, sls, saltenv, *args, **kwargs):
                includes.append({saltenv: sls})
                return super().render_state(sls, saltenv, *args, **kwargs)

        run = Run({**self.state.opts, "local_state": True}, initial_pillar=self.pillar)
        run.push_active()
        try:
            data = {
                key: body for key, body in render().items() if key not in run.building_highstate
            }
        finally:
            run.pop_active()
        return {**data, "include": includes + data.get("include", [])} if includes else data

    def _keep_callables(self, data, sls):
        """Replaces each function that an SLS passes to `cmd.call` with a placeholder string."""
        for state_id, body in data.items() if isinstance(data, dict) else ():
            for key in ("cmd", "cmd.call", "cmd.wait_call"):
                arguments = body.get(key) if isinstance(body, dict) else None
                for argument in arguments if isinstance(arguments, list) else ():
                    if isinstance(argument, dict) and callable(argument.get("func")):
                        name = f"<function of {state_id} in {sls}>"
                        self.callables[name], argument["func"] = argument["func"], name

    def do_grains(self):
        loader = self.salt.loader.grain_funcs(self.opts)
        return self._collect_grains(
            (name, loader[name]) for name in loader if ".ext." in loader[name].__module__
        )

    def do_core_grains(self):
        opts = {
            **self.state.opts,
            "extension_modules": HOME + "/none",
            "grains": {},
            "enable_fqdns_grains": True,
        }
        return self.salt.loader.grains(opts)

    def _ext_pillar(self, name):
        return self._module(self.salt.loader.pillars(self.opts, self.functions), "ext_pillar", name)

    def do_top(self, name, arguments):
        opts = {**self.state.opts, "master_tops": {name: arguments}}
        return self._module(self.salt.loader.tops(opts), "master_tops", name)(
            opts=opts, grains=opts["grains"]
        )

    def _loader(self, kind, context):
        if kind != "runners":
            return getattr(self.salt.loader, kind)(self.opts, self.functions, context=context)

        own = {
            f"{key}_dirs": [f"{HOME}/own/{name}"]
            for key, name in [("runner", "runners"), ("module", "modules"), ("utils", "utils")]
        }
        opts = {
            **self.salt.config.DEFAULT_MASTER_OPTS,
            **self.state.opts,
            **own,
            "__role": "master",
        }
        return self.salt.loader.runner(opts, utils=self.salt.loader.utils(opts), context=context)

    def _replace_clients(self, local):
        """Replaces Salt's clients, which would wait for daemons that do not exist."""
        import salt.client
        from . import clients

        salt.client.Caller = clients.Caller
        if local:
            return

        import salt.runner, salt.utils.event, salt.wheel  # noqa: E401

        salt.client.LocalClient = clients.LocalClient
        salt.client.get_local_client = clients.get_local_client
        salt.runner.RunnerClient = clients.RunnerClient
        salt.wheel.Wheel = salt.wheel.WheelClient = clients.WheelClient
        salt.config.client_config = salt.config.master_config = clients.options

        # The process may render a pillar later, so the event bus checks whom it works for.
        def create(cls, *_args, **_kwargs):
            if self.opts["id"] == MASTER_ID:
                raise Unavailable(
                    f"Python code on a master cannot use Salt's {cls.__name__}; do this with an "
                    "action of a reaction file, or through Saltern's API"
                )
            return object.__new__(cls)

        salt.utils.event.SaltEvent.__new__ = create

    def do_reload(self):
        importlib.invalidate_caches()
        # Built-in states install packages without updating Salt's cached list.
        self.state.state_con.pop("pkg.list_pkgs", None)
        self.state.module_refresh()

    def _module(self, loader, kind, name):
        if name not in loader:
            raise Unavailable(
                f"Salt cannot load the {kind} module '{name}'; install it and its dependencies, "
                "or put it into extension_modules"
            )
        return loader[name]

    def _found(self, loader, fun):
        if fun not in loader:
            reason = loader.missing_fun_string(fun).rstrip(".")
            raise Unavailable(f"{reason}. It is not built in, and the installed Salt lacks it too")
        return loader[fun]
