"""The part of each request that does not depend on whether Salt is installed."""

import copy
import functools
import json
import logging
import os
import re
import shutil
import sys
import threading
import time
from collections import abc

from . import runtime
from .logs import Log, LoggedErrors, Progress
from .runtime import HOME, Unavailable, create
from .values import keeping_bytes, limit_size, plain

# The keyword argument with the id of the minion that has opened the job with `publish.publish`.
CALLER_KEYWORD = "__pub_id"
# The same as IGNORE_RETCODE_KEYWORD in protocol.rs.
IGNORE_RETCODE_KEYWORD = "__ignore_retcode__"
# The exceptions with which a returner refuses the data of a record. The first two are those of
# Python's database interface.
DATA_ERRORS = {
    "DataError",
    "IntegrityError",
    "AttributeError",
    "LookupError",
    "OverflowError",
    "TypeError",
    "ValueError",
}
# The functions that change the minion's grains.
GRAIN_WRITERS = re.compile(r"grains\.(set|append|remove|del)")


class Provider:
    """The base class of both providers. It holds the data of one minion.

    Each `do_` method handles one `Request` of protocol.rs, and takes its fields as arguments.

    A *loader* maps names such as `cmd.run` to functions, and its `missing_fun_string` says why it
    lacks one. After `do_setup`, a subclass has the loaders `functions` and `states`, and the
    dictionaries `opts`, `pillar` and `context`.
    """

    def __init__(self, wire):
        runtime.provider = self
        self.wire = wire
        # The values of `__running__` and `__lowstate__`.
        self.running, self.lowstate = {}, []
        # The digests of the files and rendered templates that the current request has used.
        self.inputs = set()
        # The runners that the master implements or refuses. A final dot marks a whole module.
        self.of_master = ()
        # The loader of runners, if this process runs one.
        self.runners = None
        # The loader of returners. It is kept, because they store their connections in its context.
        self.returners = None
        # The loader of beacons, and their `__context__`, which outlasts a change of the pillar.
        self.beacons, self.beacon_context = None, {}

    def serve(self):
        """Answers requests. Never returns, because another thread ends the process."""
        threading.Thread(target=self.wire.exit_with_caller).start()
        log = Log()
        for request in iter(self.wire.read, None):
            # Replace Salt's own handler, which would buffer every line until the process exits.
            logging.root.handlers[:], log.lines = [log], []
            logging.root.setLevel(logging.WARNING)
            self.inputs.clear()
            try:
                result = {"Ok": plain(getattr(self, "do_" + request.pop("do"))(**request))}
            # This includes sys.exit and MemoryError.
            except BaseException as error:
                result = {"Err": self.describe(error)}
            self.wire.write({"done": {"result": result, "log": log.lines}})
        threading.Event().wait()

    def describe(self, error):
        """Returns the message that the operator gets for the exception `error`."""
        return runtime.describe(error)

    def ask(*arguments, **keywords):
        """Runs a built-in function in the caller, as in `ask("mine.get", "*", fun="a")`."""
        # Named parameters would collide with a keyword such as `function`.
        self, function, *arguments = arguments
        return self._call_built_in(function, arguments, keywords)["value"]

    def _call_built_in(self, function, arguments, keywords):
        """Runs a built-in function in the caller, and returns its `value` and its `retcode`."""
        keywords = {name: value for name, value in keywords.items() if not name.startswith("__")}
        if function.startswith("publish."):
            arguments, keywords = keeping_bytes(arguments), keeping_bytes(keywords)
        return self.wire.ask("call", function=function, arguments=arguments, keywords=keywords)

    def _loader(self, kind, context):
        """Returns a new loader of `runners`, `returners` or `beacons` with this `__context__`."""
        raise NotImplementedError

    def _found(self, loader, name):
        """Returns the function `name` of `loader`, or raises `Unavailable` with a remedy."""
        raise NotImplementedError

    def _takes_keywords(self, function):
        """Returns whether a function from a loader has `**kwargs`."""
        raise NotImplementedError

    def _reacts(self, low):
        """Returns whether the module of the chunk `low` has a `mod_watch`."""
        return low["state"] + ".mod_watch" in self.states

    def _state(self, low, test, watch, engine_keys):
        """Runs the function or the `mod_watch` of the chunk `low`, and returns its result."""
        raise NotImplementedError

    def _ext_pillar(self, name):
        """Returns the function of the external pillar module `name`."""
        raise NotImplementedError

    def _copy_custom_modules(self, files):
        """Copies the tree's custom modules. Its `_modules` becomes `own/modules`, and so on."""
        for saltenv, path in files:
            local_path = self.wire.ask("file", environment=saltenv, path=path)
            with create(f"{HOME}/own/{path[1:]}") as target, open(local_path, "rb") as source:
                shutil.copyfileobj(source, target)

    def _forget_imported_modules(self):
        """Unloads the tree's files that were imported by name, which may hold a minion's data."""
        for name, module in list(sys.modules.items()):
            if str(getattr(module, "__dict__", {}).get("__file__")).startswith(HOME + "/own/"):
                del sys.modules[name]

    def do_call(self, function, arguments, keywords):
        self.context.pop("retcode", None)
        ignores_retcode = keywords.pop(IGNORE_RETCODE_KEYWORD, False)
        found = self._found(self.functions, function)
        if CALLER_KEYWORD in keywords:
            value = self._call_for_peer(found, arguments, keywords)
        else:
            value = found(*arguments, **keywords)
        return {"value": value, "retcode": 0 if ignores_retcode else self.context.get("retcode", 0)}

    def _call_for_peer(self, function, arguments, keywords):
        """Calls `function` for another minion. As in Salt, only `**kwargs` gets `__pub_*` keys."""
        if not self._takes_keywords(function):
            keywords = {
                name: value for name, value in keywords.items() if not name.startswith("__pub_")
            }
        return keeping_bytes(function(*arguments, **keywords))

    def do_lacks(self, function, state):
        loader = self.states if state else self.functions
        return None if function in loader else loader.missing_fun_string(function)

    def do_progress(self, running, lowstate):
        if lowstate:
            self.running, self.lowstate = {}, lowstate
        self.running.update(running)

    def do_state(self, low, test, watch, engine_keys):
        tag = "_|-".join(str(low[key]) for key in ("state", "__id__", "name", "fun"))
        # For a module without `mod_watch`, `watch` behaves like `require`.
        earlier = self.running.get(tag) if watch else None
        if earlier is None or (self._reacts(low) and not earlier.get("skip_watch")):
            self.running[tag] = limit_size(plain(self._state(low, test, watch, engine_keys)))
        return {"returned": self.running[tag], "inputs": self.inputs}

    def _collect_grains(self, functions):
        """Calls the grain `functions`, which are pairs with their names, and merges the results."""
        import inspect

        grains = {}
        for name, function in functions:
            wanted = inspect.signature(function).parameters
            known = {"grains": {**self.opts["grains"], **grains}, "proxy": {}}
            try:
                found = function(**{key: known[key] for key in known if key in wanted})
            # As in Salt, one failing grain function does not affect the others.
            except Exception as error:
                if not self._tolerates(error):
                    raise
                logging.warning("the grain function %s failed: %s", name, self.describe(error))
                continue
            grains.update(found if isinstance(found, dict) else {})
        return grains

    def _tolerates(self, error):
        """Returns whether a grain function would have raised `error` on a Salt minion too."""
        return True

    def do_ext_pillar(self, name, arguments):
        function = functools.partial(
            self._ext_pillar(name), self.opts["id"], copy.deepcopy(self.pillar)
        )
        if isinstance(arguments, dict):
            return function(**arguments)
        return function(*arguments) if isinstance(arguments, list) else function(arguments)

    def do_runner(self, function, arguments, keywords, of_master):
        self.of_master = of_master
        context = {}
        runners = self.runners = self._loader("runners", context)
        # Runners report their progress through these, for a terminal that does not exist here.
        runners.pack.update(__jid_event__=Progress(), __progress__=Progress().fire_event)
        value = self._found(runners, function)(*arguments, **keywords)
        if context.get("retcode"):
            raise Unavailable(
                f"the runner set the exit code {context['retcode']} and returned: {plain(value)}"
            )
        return value

    def do_returner(self, module, calls, seconds):
        if self.returners is None:
            self.returners = self._loader("returners", {})
        calls = [
            (self._found(self.returners, f"{module}.{name}"), arguments)
            for name, arguments in json.loads(calls)
        ]
        started, errors = time.monotonic(), LoggedErrors()
        logging.root.addHandler(errors)

        for done, (function, arguments) in enumerate(calls):
            if done and seconds is not None and time.monotonic() - started > seconds:
                return {"done": done, "error": None, "is_refused": False}
            try:
                function(*arguments)
            except Exception as error:
                is_refused = any(kind.__name__ in DATA_ERRORS for kind in type(error).__mro__)
                return {
                    "done": done,
                    "error": self.describe(error),
                    "is_refused": is_refused and not isinstance(error, OSError),
                }
            # Many returners only log that their destination is away, and then return normally.
            if errors.first is not None:
                return {
                    "done": done,
                    "error": f"the module logged an error: {errors.first}",
                    "is_refused": False,
                }
        return {"done": len(calls), "error": None, "is_refused": False}

    def _is_of_master(self, runner):
        return runner in self.of_master or runner.partition(".")[0] + "." in self.of_master

    def _beacon_loader(self):
        if self.beacons is None:
            self.beacons = self._loader("beacons", self.beacon_context)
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
                f"cannot load the beacon module '{module}' "
                f"({loader.missing_fun_string(function)}); "
                "put it into the state tree's _beacons, and install the libraries that it needs"
            )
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
                "return one dict for each event"
            )
        return events

    def do_environ(self, variables):
        for name, value in variables.items():
            if value is None:
                os.environ.pop(name, None)
            else:
                os.environ[name] = value


def virtual_names(path):
    """Returns the virtual names that a module file could take, or None if it cannot be read.

    These are all quoted words in the definitions where Salt looks for a name.
    """
    try:
        with open(
            os.path.join(path, "__init__.py") if os.path.isdir(path) else path, encoding="utf-8"
        ) as file:
            text = file.read()
    except (OSError, ValueError):
        return None
    words = []
    for mark in ("\n__virtualname__", "\n__virtual_aliases__", "\ndef __virtual__"):
        start = text.find(mark)
        if start >= 0:
            end = re.compile(r"\n\S").search(text, start + 1)
            words += re.findall(r"""["'](\w+)["']""", text[start : end.start() if end else None])
    return frozenset(words)
