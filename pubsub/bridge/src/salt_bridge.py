"""Runs stock Salt's loaders, State class and renderers for a Saltern minion or master.

lib.rs describes the protocol. The caller handles requisites, ordering, files, pillar and limits.
This process has no Salt master, event bus or network transport.

Requires Python 3.9 or newer and Salt 3006 or newer.
"""
import base64
import contextlib
import contextvars
import copy
import datetime
import fnmatch
import functools
import hashlib
import importlib
import inspect
import json
import logging
import math
import os
import re
import select
import shutil
import signal
import sys
import threading
import time
import traceback
from collections import Counter, abc

# This process's private directory. It holds this file, Salt's cache and the tree's custom modules.
HOME = os.path.dirname(os.path.abspath(__file__))
# A larger state result is truncated, because the minion must hold, send and store it.
RESULT_BYTES_MAX = 1 << 20
# A module can log endlessly in a loop. The first lines are kept, because they are the most useful.
LOG_LINES_MAX, LOG_CHARS_MAX = 200, 20000
# The id under which runners and reactions run.
MASTER_ID = "saltern_master"
# The keyword argument with the id of the minion that has opened the job with `publish.publish`.
CALLER_KEYWORD = "__pub_id"
# The exceptions with which a returner refuses the data of a record. The first two are those of
# Python's database interface.
DATA_ERRORS = {"DataError", "IntegrityError", "AttributeError", "LookupError", "OverflowError", "TypeError", "ValueError"}
# The same as VALUE_DEPTH_MAX in saltern-wire.
DEPTH_MAX = 64
# The keys of a low chunk that are meant for the state engine, and that a release of Salt may lack.
ENGINE_KEYS = re.compile(r"__\w+__|no_log")
# The functions that write Salt's grains file, which is deleted when this process exits.
GRAIN_WRITERS = re.compile(r"grains\.(set|append|remove|del)")
# The functions of Salt that apply states, which a frozen minion must not run.
STATE_RUNNERS = re.compile(
    r"state\.(apply|highstate|sls|sls_id|top|single|high|low|template|template_str|pkg|run_request"
    r"|orchestrate)$"
)
# Those of them that apply their states in spite of `test=True`.
WITHOUT_DRY_RUN = {"state.low", "state.run_request", "state.template", "state.template_str"}


class Unavailable(Exception):
    """An error for a feature that Salt does not provide here. The message gives the reason."""


class Wire:
    """The socket to the caller.

    It is moved off stdin, so that modules and their child processes cannot corrupt the protocol by
    printing or reading.
    """

    def __init__(self):
        # Programs that modules start do not inherit the duplicate.
        self.socket, self.pid = os.dup(0), os.getpid()
        self.lines = open(self.socket, "rb", closefd=False)
        # Serialises the requests of modules that use threads.
        self.asking = threading.Lock()
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.register_at_fork(after_in_child=lambda: os.dup2(0, self.socket, inheritable=False))

    def read(self):
        line = self.lines.readline()
        return json.loads(line, object_hook=exact) if line.endswith(b"\n") else None

    def write(self, message):
        if os.getpid() != self.pid:
            raise RuntimeError("cannot call the minion from a process that a Salt module forked; make the call in the module's own process")
        line = memoryview(encode(message) + b"\n")
        while line:
            line = line[os.write(self.socket, line):]

    def ask(self, kind, **fields):
        with self.asking:
            self.write({kind: plain(fields)})
            answer = self.read()
        if "Err" in answer:
            raise importlib.import_module("salt.exceptions").CommandExecutionError(answer["Err"])
        return answer["Ok"]

    def exit_with_caller(self):
        """Waits for the caller to disconnect, then deletes HOME and kills the process group.

        A killed caller thus leaves no running module or rendered template behind.
        """
        poll = select.poll()
        poll.register(self.socket, select.POLLHUP)
        poll.poll()
        shutil.rmtree(HOME, ignore_errors=True)
        os.killpg(self.pid, signal.SIGKILL)


def encode(message):
    """Encodes `message` as JSON.

    Lone surrogates, from file names that are not UTF-8, become question marks because strict
    parsers reject them.
    """
    return json.dumps(message, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode("utf-8", "replace")


def exact(mapping):
    """Decodes the bytes and maps that `exact` in protocol.rs encodes."""
    if list(mapping) == ["__bytes__"]:
        return bytes.fromhex(mapping["__bytes__"])
    return dict(mapping["__pairs__"]) if list(mapping) == ["__pairs__"] else mapping


def keeping_bytes(value):
    """Encodes the binary data in `value` so that `exact` restores it.

    Salt's modules pass such data between minions, such as the certificates of `x509`.
    """
    if isinstance(value, (bytes, bytearray)):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return {"__bytes__": value.hex()}
    if isinstance(value, dict):
        return {key: keeping_bytes(item) for key, item in value.items()}
    return [keeping_bytes(item) for item in value] if isinstance(value, (list, tuple)) else value


def ordered(value):
    """Converts the maps in `value` to the type that Salt's YAML renderer produces.

    The `yaml` filter would sort the keys of any other map type.
    """
    import salt.renderers.yaml
    if isinstance(value, dict):
        return salt.renderers.yaml.OrderedDict((key, ordered(item)) for key, item in value.items())
    return [ordered(item) for item in value] if isinstance(value, list) else value


def plain(value, above=()):
    """Converts `value` to JSON types.

    Modules return sets, dates, bytes, Salt's own mappings, generators and arbitrary objects.
    """
    if value is None or isinstance(value, bool):
        return value
    if isinstance(value, str):
        return str(value)
    if isinstance(value, int):
        return int(value) if -(1 << 63) <= value < 1 << 64 else str(value)
    if isinstance(value, float):
        return float(value) if math.isfinite(value) else str(value)
    if isinstance(value, (bytes, bytearray)):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return "base64:" + base64.b64encode(value).decode()
    if isinstance(value, (datetime.datetime, datetime.date, datetime.time)):
        return value.isoformat()
    if id(value) in above or len(above) >= DEPTH_MAX:
        return "(contains itself)" if id(value) in above else "(nested too deeply)"
    above += (id(value),)
    if isinstance(value, abc.Mapping):
        try:
            items = list(value.items())
        # Wrappers such as Salt's `__grains__` are unusable once the call has returned.
        except Exception:
            return str(type(value))
        return {k if isinstance(k, str) else str(plain(k, above)): plain(v, above) for k, v in items}
    if isinstance(value, (abc.Sequence, abc.MappingView, abc.Iterator)):
        return [plain(v, above) for v in value]
    if inspect.ismodule(value):
        # Omit the module's path, which differs in each process.
        return f"<module {value.__name__}>"
    if isinstance(value, abc.Set):
        # Sort, so that equal sets give equal output.
        return sorted((plain(v, above) for v in value), key=str)
    return str(value)


def shorten(value, chars=2000, items=200):
    """Truncates a large value but keeps its structure, so that a state's result stays readable."""
    if isinstance(value, str):
        # Drop a long string entirely, because a truncated secret would not be masked.
        return value if len(value) <= chars else f"({len(value)} characters)"
    if isinstance(value, dict):
        return {k[:chars]: shorten(v, chars, items) for k, v in list(value.items())[:items]}
    if isinstance(value, list):
        return [shorten(v, chars, items) for v in value[:items]]
    return value


def limit_size(result):
    """Limits a state's result to RESULT_BYTES_MAX and removes process-specific paths."""
    text = encode(result)
    if len(text) > RESULT_BYTES_MAX:
        # Report the worst result, because a failed sub-state may be truncated away.
        parts = [result, *result.get("sub_state_run", ())]
        result["result"] = min((part["result"] for part in parts), key=[False, None, True].index)
        text = encode(shorten(result))
    if len(text) > RESULT_BYTES_MAX:
        text = encode({"result": result["result"], "comment": shorten(str(result["comment"])), "changes": {"cut": f"({len(text)} bytes)"}})
    return json.loads(with_tree_paths(text.decode()))


class Log(logging.Handler):
    """A log handler that collects the messages logged during a request."""

    def __init__(self):
        super().__init__()
        self.lines = []

    def emit(self, record):
        if len(self.lines) < LOG_LINES_MAX:
            # A log call with wrong arguments must not fail the state.
            with contextlib.suppress(Exception):
                self.lines.append([record.levelname.lower(), shorten(self.format(record), LOG_CHARS_MAX)])


class LoggedErrors(logging.Handler):
    """A log handler that keeps the first error."""

    def __init__(self):
        super().__init__(logging.ERROR)
        self.first = None

    def emit(self, record):
        if self.first is None:
            self.first = str(record.msg)
            with contextlib.suppress(Exception):
                self.first = record.getMessage()


class LeftOutDirectory(str):
    """A path that the masters have left out, in a list of directories. It equals each path below it.

    Salt's code chooses a source by looking for its path in that list, in several places and partly
    without the loader. It thus chooses a source that may lie here, and then fails to read it.
    """

    __hash__ = str.__hash__

    def __eq__(self, other):
        return isinstance(other, str) and f"{other}/".startswith(f"{self}/")

    def __ne__(self, other):
        return not self == other


class Files:
    """A replacement for Salt's file server that forwards requests to the caller.

    Each public method implements one of Salt's file server commands.
    """

    def __init__(self, wire, environments, inputs):
        self.wire, self.environments, self.inputs = wire, environments, inputs
        self.path = functools.lru_cache(None)(lambda saltenv, path: wire.ask("file", environment=saltenv, path=path))

    def send(self, load, **_options):
        command = getattr(self, load["cmd"].lstrip("_"), None)
        return command(**load) if command else {}

    def close(self):
        pass

    def file_envs(self, **_):
        return self.environments

    def file_list(self, saltenv, prefix="", **_):
        return [path for path in self._list(saltenv, prefix) if not path.endswith("/")]

    def dir_list(self, saltenv, prefix="", **_):
        paths = self._list(saltenv, prefix)
        published = [os.path.dirname(path) for path in paths if path.endswith("/")]
        return published + [LeftOutDirectory(path) for path in self._left_out(paths)]

    def file_list_emptydirs(self, saltenv, prefix="", **_):
        parents = {os.path.dirname(path.rstrip("/")) for path in self._list(saltenv, prefix)}
        return [path for path in self.dir_list(saltenv, prefix) if path not in parents]

    def file_find(self, saltenv, path, **_):
        found = self._find(saltenv, path)
        return {"path": found, "rel": path, "stat": list(os.stat(found))} if found else {"path": "", "rel": ""}

    def file_hash(self, saltenv, path, **_):
        import salt.utils.hashutils
        if not (found := self._find(saltenv, path)):
            return ""
        digest = salt.utils.hashutils.get_hash(found, "sha256")
        # Salt requests the hash of every file that it is about to use.
        self.inputs.add(f"{path} {digest}")
        return {"hsum": digest, "hash_type": "sha256"}

    def serve_file(self, saltenv, path, loc, **_):
        if not (found := self._find(saltenv, path)):
            return {"data": b"", "dest": ""}
        with open(found, "rb") as file:
            file.seek(loc)
            return {"data": file.read(1 << 20), "dest": path.lstrip("|/")}

    def _find(self, saltenv, path):
        # A leading `|` marks a path that has no query string.
        return self.path(saltenv, os.path.normpath(path.lstrip("|/")))

    def _list(self, saltenv, prefix):
        paths = self.wire.ask("list", environment=saltenv)

        # `file.recurse`, whose prefix ends with a slash, would delete what the list lacks.
        if prefix.endswith("/"):
            directory = prefix.lstrip("/")
            for path in self._left_out(paths):
                if f"{path}/".startswith(directory) or directory.startswith(f"{path}/"):
                    raise OSError(f"{path} is not published; run `saltern doctor`")
        return [path for path in paths if path.startswith(prefix.strip("/"))]

    def _left_out(self, paths):
        # `*.sls` stands for the content of a path that the masters have left out.
        return [os.path.dirname(path) for path in paths if path.endswith("/*.sls")]


class Salt:
    """Salt's loaders, set up with the data of one minion.

    Each `do_` method handles one kind of request and takes the request's fields as arguments.
    """

    def __init__(self, wire):
        self.wire = wire
        self.running, self.lowstate, self.found_grains = {}, [], None
        # The digests of the files and rendered templates that the current request has used.
        self.inputs = set()
        # The functions that SLS files have passed to `cmd.call`, by their placeholder string.
        self.callables = {}
        # The runners that the master implements or refuses. A name that ends with a dot is a module.
        self.of_master = ()
        # The loader of returners. It is kept, because they store their connections in its context.
        self.returners = None
        # The loader of beacons, and their `__context__`, which outlasts a change of the pillar.
        self.beacons, self.beacon_context = None, {}

    def do_start(self, environments, own, asked):
        import salt.config, salt.features, salt.fileserver, salt.loader.lazy, salt.pillar, salt.state, salt.template  # noqa: E401
        self.salt, self.files = salt, Files(self.wire, environments, self.inputs)
        salt.fileserver.FSChan = lambda *_args, **_kwargs: self.files
        self._redirect_to_caller(re.compile("|".join(map(fnmatch.translate, asked))))
        self._speed_up_missing_lookups()
        engines = importlib.import_module("salt.utils.templates").TEMPLATE_REGISTRY
        engines.update({name: self._recording_output(engine) for name, engine in engines.items()})
        # Since 3008, Salt masks pillar data for modules by default. Turn that off.
        with contextlib.suppress(ImportError):
            import salt.utils.secret
            salt.utils.secret.mask_pillar = contextvars.ContextVar("mask_pillar", default=False)
        # Copy the tree's custom modules. The tree's `_modules` becomes the loader's `modules`.
        for saltenv, path in own:
            with create(os.path.join(HOME, "own", path[1:])) as target, open(self.files.path(saltenv, path), "rb") as source:
                shutil.copyfileobj(source, target)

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
                if module in file or (found := names(loader.file_mapping[file][0])) is None or module in found:
                    yield file

        loader_class._iter_files = iter_files

    def _redirect_to_caller(self, asked):
        """Redirects the two ways in which Salt's code reaches a daemon: functions and the pillar.

        Functions are patched in the loader class, because Salt creates new loaders at any time, for
        example in `state.single` and on reloads.
        """
        bridge, found = self, self.salt.loader.lazy.LazyLoader.__getitem__

        def getitem(loader, name):
            if loader.tag == "runners" and isinstance(name, str) and bridge._is_of_master(name):
                return functools.partial(bridge._ask, "saltutil.runner", name)
            if loader.tag != "module" or not isinstance(name, str):
                return found(loader, name)
            # These functions notify a daemon that caches data between runs, and there is none here.
            if name.startswith("saltutil.refresh_"):
                return lambda *_args, **_kwargs: True
            if asked.match(name):
                return lambda *args, **kwargs: bridge._ask(name, *args, **kwargs)
            if STATE_RUNNERS.match(name):
                return bridge._unless_frozen(name, found(loader, name))
            return bridge._reporting_grains(found(loader, name)) if GRAIN_WRITERS.match(name) else found(loader, name)

        class Pillar:
            def __init__(self, *_args, pillar_override=None, **_kwargs):
                self.override = pillar_override or {}

            def compile_pillar(self, *_args, **_kwargs):
                return bridge.salt.utils.dictupdate.merge(copy.deepcopy(bridge.pillar), self.override)

            def destroy(self):
                pass

        self.salt.loader.lazy.LazyLoader.__getitem__ = getitem
        self.salt.pillar.get_pillar = Pillar

    def _ask(self, function, /, *args, **kwargs):
        keywords = {name: value for name, value in kwargs.items() if not name.startswith("__")}
        if function.startswith("publish."):
            args, keywords = keeping_bytes(args), keeping_bytes(keywords)
        return self.wire.ask("call", function=function, arguments=args, keywords=keywords)

    def _unless_frozen(self, name, function):
        """Wraps `function`, which applies states, so that it fails on a frozen minion."""
        @functools.wraps(getattr(function, "func", function))
        def wrapper(*args, **kwargs):
            test = kwargs.get("test")
            if test and name in WITHOUT_DRY_RUN:
                test = None
            if not (self.test if test is None else test):
                self._ask("__require_unfrozen__")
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
                self._ask("grains.setval", key, None, destructive=True)
            for key in (key for key in after if before.get(key) != after[key]):
                self._ask("grains.setval", key, after[key])
            return result
        return wrapper

    def do_setup(self, options, grains, pillar, local):
        """Creates new loaders. They load a module when one of its functions is first called."""
        config = self.salt.config
        opts = config.apply_minion_config({
            "extension_modules": HOME + "/own", "enable_fqdns_grains": False, **options,
            # Override the options, so that no master and no daemon directories are used.
            "root_dir": "/", "cachedir": HOME, "sock_dir": HOME + "/sock", "pki_dir": HOME + "/pki",
            "config_dir": HOME, "conf_file": HOME + "/minion", "utils_dirs": [],
            "file_client": "local", "local": True, "multiprocessing": False, "master_type": "disable",
        }, config.DEFAULT_MINION_OPTS.copy())
        self.salt.features.setup_features(opts)
        if local:
            # Use the umask of built-in states, not that of the minion's systemd unit.
            os.umask(0o022)
            # Modules decide whether to load from grains that only Salt detects. The tree's custom
            # grains are loaded later, by `do_grains`.
            self.found_grains = self.found_grains or self.salt.loader.grains({**opts, "extension_modules": HOME + "/none"})
            of_salt = {key: value for key, value in self.found_grains.items() if key.startswith(("salt", "python"))}
            grains = {**self.found_grains, **grains, **of_salt}
        pillar = dict(ordered(pillar))
        opts["grains"], opts["pillar"] = grains, copy.deepcopy(pillar)
        self.pillar, self.test = pillar, bool(opts["test"])
        self.state = self.salt.state.State(opts, initial_pillar=opts["pillar"])
        self.beacons = None
        if opts["id"] == MASTER_ID:
            self._refuse_clients()

    def do_call(self, function, arguments, keywords):
        self.state.state_con.pop("retcode", None)
        if function.startswith("__filter__."):
            value = self._filter(function.partition(".")[2], arguments, keywords)
        elif CALLER_KEYWORD in keywords:
            value = self._call_for_peer(self._found(self.state.functions, function), arguments, keywords)
        else:
            value = self._found(self.state.functions, function)(*arguments, **keywords)
        return {"value": value, "retcode": self.state.state_con.get("retcode", 0)}

    def _call_for_peer(self, function, arguments, keywords):
        """Calls `function` for another minion. As in Salt, only `**kwargs` gets the `__pub_*` keys."""
        if not importlib.import_module("salt.utils.args").get_function_argspec(function).keywords:
            keywords = {name: value for name, value in keywords.items() if not name.startswith("__pub_")}
        return keeping_bytes(function(*arguments, **keywords))

    def _filter(self, name, arguments, keywords):
        import jinja2, salt.utils.decorators.jinja, salt.utils.jinja, salt.utils.templates  # noqa: E401
        jinja = jinja2.Environment(extensions=[salt.utils.jinja.SerializerExtension])
        jinja.filters.update(salt.utils.decorators.jinja.JinjaFilter.salt_jinja_filters)
        return jinja.call_filter(name, arguments[0], arguments[1:], keywords)

    def do_lacks(self, function, state):
        loader = self.state.states if state else self.state.functions
        return None if function.startswith("__filter__.") or function in loader else loader.missing_fun_string(function)

    def do_progress(self, running, lowstate):
        if lowstate:
            self.running, self.lowstate = {}, lowstate
        self.running.update(running)

    def do_state(self, low, test, watch):
        return {"returned": self._state(low, test, watch), "inputs": self.inputs}

    def _state(self, low, test, watch):
        tag = "_|-".join(str(low[key]) for key in ("state", "__id__", "name", "fun"))
        if watch and low["state"] + ".mod_watch" not in self.state.states and tag in self.running:
            # For a module without `mod_watch`, `watch` behaves like `require`.
            return self.running[tag]
        if low["state"] == "cmd" and (low["fun"] == "call" or low["fun"] == "wait_call" and watch is not None):
            # Salt would call the function even in test mode.
            if test:
                return {"result": None, "changes": {"call": low["name"]}, "comment": f"{low['name']} would be called"}
            low = {**low, "func": self._callable(low)}
        low = self._without_unknown_keys(low)
        if watch is not None:
            low = {**low, "sfun": low["fun"], "fun": "mod_watch", "__reqs__": {"watch": watch}}
        before = self.test
        self._set_test(test)
        try:
            self.state._mod_init(low)
            result = plain(self.state.call(dict(ordered(low)), self.lowstate, self.running))
        finally:
            self._set_test(before)
        self.running[tag] = limit_size(result)
        return self.running[tag]

    def _without_unknown_keys(self, low):
        """Removes the keys of the state engine that the installed Salt does not know.

        Salt would pass them to the state function, which fails unless it has `**kwargs`.
        """
        known = self.salt.state.STATE_INTERNAL_KEYWORDS
        return {key: value for key, value in low.items() if key in known or not ENGINE_KEYS.fullmatch(key)}

    def _callable(self, low):
        """Returns the function of a `cmd.call`, rendering its SLS again if an earlier process did.
        """
        environment, stem = low["__env__"], low["__sls__"].replace(".", "/")
        for path in (stem + ".sls", stem + "/init.sls"):
            if low.get("func") not in self.callables and (found := self.files.path(environment, path)):
                with open(found, encoding="utf-8") as file:
                    self.do_render(environment, low["__sls__"], path, file.read(), None)
        if low.get("func") not in self.callables:
            raise Unavailable("argument func must be a Python function, which only an SLS written in Python can pass")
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
        copies = [state.opts] + [opts for loader in loaders if loader is not None for opts in (loader.opts, loader.pack.get("__opts__"))]
        copies += [getattr(module, "__opts__", None) for name, module in list(sys.modules.items()) if name.startswith("salt.loaded.")]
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
                    raise Unavailable(f"Salt {self.salt.version.__version__} has no renderer '{name}' on this machine; check the name, or install the renderer")
        with create(os.path.join(HOME, "sls", os.path.normpath("/" + (path or "text")).lstrip("/"))) as file:
            file.write(source.encode())
        render = functools.partial(template.compile_template, file.name, self.state.rend, opts["renderer"], opts["renderer_blacklist"],
                                   opts["renderer_whitelist"], environment, sls, rendered_sls=set(), **(names or {}))
        try:
            data = self._with_pydsl(render) if first.startswith("#!") and "pydsl" in first else render()
        finally:
            os.remove(file.name)
        self._keep_callables(data, f"{environment}:{sls}")
        return data

    def do_template(self, environment, path, names):
        file, _, problem = self.state.functions["file.get_managed"](
            names["name"], "jinja", "salt://" + path, "", None, None, None, None, None, environment, dict(ordered(names)), None)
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
            """Returns an ID for an unnamed state that is the same in every plan, run and include.
            """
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
            data = {key: body for key, body in render().items() if key not in run.building_highstate}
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
        functions, grains = self.salt.loader.grain_funcs(self.state.opts), {}
        for name in functions:
            function = functions[name]
            if ".ext." in function.__module__:
                wanted = inspect.signature(function).parameters
                known = {"grains": {**self.state.opts["grains"], **grains}, "proxy": {}}
                try:
                    found = function(**{key: value for key, value in known.items() if key in wanted})
                # As in Salt, one failing grain function does not affect the others.
                except Exception as error:
                    logging.warning("the grain function %s failed: %s", name, describe(error))
                    continue
                grains.update(found if isinstance(found, dict) else {})
        return grains

    def do_core_grains(self):
        opts = {**self.state.opts, "extension_modules": HOME + "/none", "grains": {}, "enable_fqdns_grains": True}
        return self.salt.loader.grains(opts)

    def do_ext_pillar(self, name, arguments):
        modules = self.salt.loader.pillars(self.state.opts, self.state.functions)
        function = functools.partial(self._module(modules, "ext_pillar", name), self.state.opts["id"], copy.deepcopy(self.pillar))
        if isinstance(arguments, dict):
            return function(**arguments)
        return function(*arguments) if isinstance(arguments, list) else function(arguments)

    def do_top(self, name, arguments):
        opts = {**self.state.opts, "master_tops": {name: arguments}}
        return self._module(self.salt.loader.tops(opts), "master_tops", name)(opts=opts, grains=opts["grains"])

    def do_runner(self, function, arguments, keywords, of_master):
        self.of_master = of_master
        own = {f"{kind}_dirs": [f"{HOME}/own/{name}"] for kind, name in [("runner", "runners"), ("module", "modules"), ("utils", "utils")]}
        opts = {**self.salt.config.DEFAULT_MASTER_OPTS, **self.state.opts, **own, "__role": "master"}
        context = {}
        runners = self.salt.loader.runner(opts, utils=self.salt.loader.utils(opts), context=context)
        # Runners report their progress through these, for a terminal that does not exist here.
        runners.pack.update(__jid_event__=Progress(), __progress__=Progress().fire_event)
        value = self._found(runners, function)(*arguments, **keywords)
        if context.get("retcode"):
            raise Unavailable(f"the runner set the exit code {context['retcode']} and returned: {plain(value)}")
        return value

    def do_returner(self, module, calls, seconds):
        if self.returners is None:
            self.returners = self.salt.loader.returners(self.state.opts, self.state.functions, context={})
        calls = [(self._found(self.returners, f"{module}.{name}"), arguments) for name, arguments in json.loads(calls)]
        started, errors = time.monotonic(), LoggedErrors()
        logging.root.addHandler(errors)

        for done, (function, arguments) in enumerate(calls):
            if done and seconds is not None and time.monotonic() - started > seconds:
                return {"done": done, "error": None, "is_refused": False}
            try:
                function(*arguments)
            except Exception as error:
                is_refused = any(kind.__name__ in DATA_ERRORS for kind in type(error).__mro__)
                return {"done": done, "error": describe(error), "is_refused": is_refused and not isinstance(error, OSError)}
            # Many returners only log that their destination is away, and then return normally.
            if errors.first is not None:
                return {"done": done, "error": f"the module logged an error: {errors.first}", "is_refused": False}
        return {"done": len(calls), "error": None, "is_refused": False}

    def _refuse_clients(self):
        """Makes Salt's clients fail at once in runners and reactions.

        They would wait for a Salt master that does not exist. The process may render pillar later,
        so each client checks whom it works for.
        """
        def create(cls, *_args, **_kwargs):
            if self.state.opts["id"] == MASTER_ID:
                raise Unavailable(f"Python code on a master cannot use Salt's {cls.__name__}; do this with an action of a reaction file, or through Saltern's API")
            return object.__new__(cls)

        for path in ["client.LocalClient", "client.Caller", "runner.RunnerClient", "wheel.Wheel", "utils.event.SaltEvent"]:
            module, _, name = path.rpartition(".")
            getattr(importlib.import_module("salt." + module), name).__new__ = create

    def _is_of_master(self, runner):
        return runner in self.of_master or runner.partition(".")[0] + "." in self.of_master

    def _beacon_loader(self):
        if self.beacons is None:
            self.beacons = self.salt.loader.beacons(
                self.state.opts, self.state.functions, context=self.beacon_context)
        return self.beacons

    def do_list_beacons(self):
        # Each module whose libraries are missing would log an error.
        logging.root.setLevel(logging.CRITICAL)
        functions = self._beacon_loader()
        return [name.partition(".")[0] for name in functions if name.endswith(".beacon")]

    def do_beacon(self, action, name, module, options):
        loader, function = self._beacon_loader(), module + ".beacon"
        named = copy.deepcopy(options) + [{"_beacon_name": name}]
        if action == "close":
            if module + ".close" in loader:
                loader[module + ".close"](named)
            return None

        if function not in loader:
            raise Unavailable(
                f"Salt cannot load the beacon module '{module}' "
                f"({loader.missing_fun_string(function)}); "
                "put it into the state tree's _beacons, and install the libraries that it needs")
        if module + ".validate" in loader:
            is_valid, reason = loader[module + ".validate"](options)
            if not is_valid:
                raise Unavailable(f"the module '{module}' rejects the configuration: {reason}")
        if action == "validate":
            return None

        returned = loader[function](named)
        events = list(returned or ())
        if not all(isinstance(event, abc.Mapping) for event in events):
            raise Unavailable(
                f"{function} returned a {type(returned).__name__} that is not a list of dicts; "
                "return one dict for each event")
        return events

    def do_environ(self, variables):
        for name, value in variables.items():
            if value is None:
                os.environ.pop(name, None)
            else:
                os.environ[name] = value

    def do_reload(self):
        importlib.invalidate_caches()
        # Built-in states install packages without updating Salt's cached list.
        self.state.state_con.pop("pkg.list_pkgs", None)
        self.state.module_refresh()

    def _module(self, loader, kind, name):
        if name not in loader:
            raise Unavailable(f"Salt cannot load the {kind} module '{name}'; install it and its dependencies, or put it into extension_modules")
        return loader[name]

    def _found(self, loader, fun):
        if fun not in loader:
            reason = loader.missing_fun_string(fun).rstrip(".")
            raise Unavailable(f"{reason}. It is not built in, and the installed Salt lacks it too")
        return loader[fun]


class Progress:
    """A replacement for a runner's progress events, which writes them to the master's log."""

    def fire_event(self, data, tag="progress"):
        logging.warning("%s: %s", tag, data)


def virtual_names(path):
    """Returns the virtual names that a module file could take, or None if it cannot be read.

    These are all quoted words in the definitions where Salt looks for a name.
    """
    try:
        with open(os.path.join(path, "__init__.py") if os.path.isdir(path) else path, encoding="utf-8") as file:
            text = file.read()
    except (OSError, ValueError):
        return None
    words = []
    for mark in ("\n__virtualname__", "\n__virtual_aliases__", "\ndef __virtual__"):
        if (start := text.find(mark)) >= 0:
            end = re.compile(r"\n\S").search(text, start + 1)
            words += re.findall(r"""["'](\w+)["']""", text[start:end.start() if end else None])
    return frozenset(words)


def create(path):
    os.makedirs(os.path.dirname(path), exist_ok=True)
    return open(path, "wb")


def describe(error):
    """Formats an exception with the location of the innermost frame in the tree's own Python."""
    if isinstance(error, Unavailable):
        return str(error)
    own = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.filename.startswith(HOME + "/own/")]
    place = f" ({own[-1].filename}:{own[-1].lineno})" if own else ""
    return with_tree_paths(f"{type(error).__name__}: {error}{place}")


def with_tree_paths(text):
    """Replaces this process's temporary paths in `text` with paths in the state tree."""
    return text.replace(HOME + "/own/", "_").replace(HOME + "/sls/", "").replace(HOME, "(cachedir)")


def main():
    # Python would reuse stale bytecode if the source's size and mtime in seconds are unchanged.
    sys.dont_write_bytecode = True
    # Programs that states start must not inherit this variable.
    os.environ.pop("PYTHONHASHSEED", None)
    sys.path[:] = [directory for directory in sys.path if os.path.realpath(directory) != os.path.realpath(HOME)]
    wire, log = Wire(), Log()
    salt = Salt(wire)
    threading.Thread(target=wire.exit_with_caller).start()
    while (request := wire.read()) is not None:
        # Replace Salt's own handler, which would buffer every line until the process exits.
        logging.root.handlers[:], log.lines = [log], []
        logging.root.setLevel(logging.WARNING)
        salt.inputs.clear()
        try:
            result = {"Ok": plain(getattr(salt, "do_" + request.pop("do"))(**request))}
        # This includes sys.exit and MemoryError.
        except BaseException as error:
            result = {"Err": describe(error)}
        wire.write({"done": {"result": result, "log": log.lines}})
    threading.Event().wait()


if __name__ == "__main__":
    try:
        main()
    finally:
        # Skip exit handlers, because those of libraries may hang.
        os._exit(1)
