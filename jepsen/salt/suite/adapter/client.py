"""Replaces Salt's `LocalClient` with the one of ops/python, and its event bus with commands."""

import contextlib
import inspect
import json
import os
import queue
import sys
import time
import types
import unittest.mock

from . import cluster, programs, record

# A shared machine must not look like a minion that does not return.
TIMEOUT_SECONDS = 60


class LocalClient:
    """A proxy of Saltern's client, which publishes new files and records each call."""

    def __init__(self, c_path=None, mopts=None, **_):
        self.opts = mopts or {}

    def __getattr__(self, name):
        from saltern_client import client

        method = getattr(client.LocalClient, name)

        def call(*args, **kwargs):
            master = cluster.master_of(self.opts)
            master.update_files()
            with unittest.mock.patch.dict(os.environ, master.environment):
                instance = client.LocalClient(mopts={"timeout": TIMEOUT_SECONDS})

            words = [f"LocalClient.{name}", args, kwargs]
            value = recorded(words, lambda: method(instance, *args, **kwargs))
            return recorded_items(words, value) if inspect.isgenerator(value) else value

        return call

    def run_job(self, *args, **kwargs):
        # Tests mock this method, so the class itself must have it.
        return self.__getattr__("run_job")(*args, **kwargs)

    def destroy(self):
        pass

    def __enter__(self):
        return self

    def __exit__(self, *_):
        pass


def recorded(words, function):
    """Calls the function, and records its value or its exception as the output of a program."""
    started = time.monotonic()
    try:
        value = function()
    except Exception as error:
        record.add_call(words, 1, "", repr(error), started)
        raise
    # A generator that does not block yields None many times.
    if value not in (None, StopIteration):
        record.add_call(words, 0, json.dumps(value, default=str), "", started)
    return value


def recorded_items(words, items):
    while (item := recorded(words, lambda: next(items, StopIteration))) is not StopIteration:
        yield item


class EventBus:
    """The replacement for the bus of a master."""

    def __init__(self, opts):
        self._master = cluster.master_of(opts or {})
        self._events = queue.Queue()
        self._master.subscribers.add(self._events)

    def fire_event(self, data, tag, **_):
        self._master.update_files()
        words = ["saltern", "event", "send", tag, json.dumps(data)]
        return programs.run(words, self._master.environment).returncode == 0

    def get_event(self, wait=5, tag="", full=False, no_block=False, **_):
        deadline = time.monotonic() + (0 if no_block else wait or TIMEOUT_SECONDS)
        while True:
            try:
                event = self._events.get(timeout=max(deadline - time.monotonic(), 0))
            except queue.Empty:
                return None
            if event["tag"].startswith(tag):
                return event if full else event["data"]

    def connect_pub(self, *_, **__):
        return True

    def destroy(self):
        self._master.subscribers.discard(self._events)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.destroy()


class MinionEventBus(contextlib.nullcontext):
    """The replacement for a minion's own bus. A command can send on it, but none can listen."""

    def __init__(self, opts):
        super().__init__(self)
        self._opts = opts

    def fire_event(self, data, tag, **_):
        words = ["salt-call", f"--config-dir={cluster.prepare_command(self._opts, 'salt-call')}"]
        words += ["event.fire", *programs.to_words("event.fire", [data, tag], {})]
        return programs.run(words, {}).returncode == 0


def open_event_bus(node="master", sock_dir=None, opts=None, **_):
    return EventBus(opts) if node == "master" else MinionEventBus(opts)


def install():
    import salt.client
    from saltfactories.daemons.master import SaltMaster

    # The package's __init__.py refuses to be imported beside Salt, so it is skipped.
    package = sys.modules["saltern_client"] = types.ModuleType("saltern_client")
    package.__path__ = ["/opt/python/saltern_client"]

    salt.client.LocalClient = salt.client.get_local_client = LocalClient
    SaltMaster.salt_client = lambda self, **_: LocalClient(mopts=self.config)


def install_event_bus():
    import salt.utils.event

    salt.utils.event.get_event = open_event_bus
    salt.utils.event.get_master_event = lambda opts, *_, **__: EventBus(opts=opts)
