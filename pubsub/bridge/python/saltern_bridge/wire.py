"""The connection to the minion or master that has started this process."""

import importlib
import json
import os
import select
import shutil
import signal
import threading

from .runtime import HOME
from .values import encode, exact, plain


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
        # Python 3.6 lacks this function.
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=lambda: os.dup2(0, self.socket, inheritable=False))

    def read(self):
        line = self.lines.readline()
        return json.loads(line, object_hook=exact) if line.endswith(b"\n") else None

    def write(self, message):
        if os.getpid() != self.pid:
            raise RuntimeError(
                "cannot call the minion from a process that a Salt module forked; "
                "make the call in the module's own process"
            )
        line = memoryview(encode(message) + b"\n")
        while line:
            line = line[os.write(self.socket, line) :]

    def ask(self, kind, **fields):
        """Sends a `PythonMessage` of messages.rs, and returns the answer or raises its error."""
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
