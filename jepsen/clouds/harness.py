"""The parts that the test clouds share.

A cloud prints one line of JSON with its addresses and credentials. It then answers each line
`[METHOD, ARGUMENT...]` on standard input with one line of JSON, and exits at the end of the input.
"""

import base64
import json
import logging
import os
import re
import socket
import sys
import threading
import traceback

import psutil
from werkzeug.serving import make_server
from werkzeug.wrappers import Request, Response

# The libraries print to standard output too, so the answers get a descriptor of their own.
ANSWERS = os.fdopen(os.dup(1), "w")
os.dup2(2, 1)


def crash(*exception):
    """Reports an exception and exits. Nova captures stderr, and its threads would never end."""
    os.write(2, "".join(traceback.format_exception(*exception)).encode())
    os._exit(1)


sys.excepthook = crash


class Proxy:
    """An HTTP server on loopback that handles one request at a time, and injects faults."""

    def __init__(self):
        self.lock = threading.Lock()
        self.faults = {}
        self.requests = {}
        self.issued_secrets = set()
        self.command_lines = None
        self.url = listen(Request.application(self.receive))

    def receive(self, request):
        request.get_data()
        with self.lock:
            self.record_command_lines()

            action = self.action_of(request)
            self.requests[action] = self.requests.get(action, 0) + 1
            fault = self.faults[action].pop(0) if self.faults.get(action) else "none"
            if fault == "throttle":
                return self.throttled()

            # The other faults strike after the request has had its effect.
            response = self.handle(action, request)
            if fault == "drop":
                request.environ["werkzeug.socket"].shutdown(socket.SHUT_RDWR)
            return Response("Service Unavailable", 503) if fault == "5xx" else response

    def record_command_lines(self):
        """Records the test's processes. The sender of the current request is among them."""
        if self.command_lines is not None:
            for process in psutil.Process(os.getppid()).children(recursive=True):
                try:
                    self.command_lines.add(" ".join(process.cmdline()))
                except psutil.NoSuchProcess:
                    pass

    def record_user_data(self, encoded):
        """Counts user data as a secret, because it holds an enrolment token."""
        if encoded:
            self.issued_secrets.add(re.search(r"sle_[\w-]+", base64.b64decode(encoded).decode())[0])
            # This part of the text is the same with and without percent-encoding.
            self.issued_secrets.add(max(re.split("[+/=]", encoded), key=len))

    def watch_command_lines(self):
        self.command_lines = set()

    def inject(self, action, faults):
        """Queues `throttle`, `drop`, `5xx` or `none` for each of the next requests of a kind."""
        self.faults[action] = faults

    def report(self):
        return {
            "requests": self.requests,
            "unused_faults": sum(map(len, self.faults.values())),
            "secrets": sorted(self.issued_secrets),
            "command_lines": sorted(self.command_lines or ()),
        }


def listen(application):
    """Serves a WSGI application on a free port, and returns its URL."""
    logging.getLogger("werkzeug").disabled = True
    server = make_server("127.0.0.1", 0, application, threaded=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


def answer_commands(cloud, greeting):
    """Prints the greeting, and calls the methods of `cloud` that standard input names."""
    print(json.dumps(greeting), file=ANSWERS, flush=True)
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        result = getattr(cloud, method)(*arguments)
        print(json.dumps(result, default=str), file=ANSWERS, flush=True)
    os._exit(0)
