"""Web servers on loopback, which describe the request that they have received."""

import contextlib
import json
import os
import re
import ssl
import subprocess
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl, urlsplit

ECHOED_HEADERS = ["Authorization", "Content-Type", "User-Agent", "X-Token"]


class Echo(BaseHTTPRequestHandler):
    """A handler whose response follows `status`, `type`, `to`, `body` and `length` in the query."""

    def do_GET(self):
        query = dict(parse_qsl(urlsplit(self.path).query))
        request = {name: self.headers[name] for name in ECHOED_HEADERS}
        request["User-Agent"] = re.sub(r"\d+", "N", request["User-Agent"])
        request.update(method=self.command, path=self.path)
        request["data"] = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
        request["certified"] = bool(getattr(self.connection, "getpeercert", dict)())
        body = query.get("body", json.dumps(request)).encode("latin-1")

        self.send_response_only(int(query.get("status", 200)))
        self.send_header("content-type", query.get("type", "application/json"))
        self.send_header("Content-Length", query.get("length", len(body)))
        self.send_header("Location", query.get("to", self.path))
        self.send_header("X-Twice", "1")
        self.send_header("X-Twice", "2")
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_DELETE = do_HEAD = do_POST = do_PUT = do_GET


@contextlib.contextmanager
def running():
    """Runs the servers, and sets the variables TEST_HTTP, TEST_HTTPS, TEST_CERT and TEST_KEY."""
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        for scheme in ("http", "https"):
            server = stack.enter_context(HTTPServer(("127.0.0.1", 0), Echo))
            if scheme == "https":
                server.socket = tls_context(directory).wrap_socket(server.socket, server_side=True)
            os.environ["TEST_" + scheme.upper()] = f"{scheme}://127.0.0.1:{server.server_port}"

            threading.Thread(target=server.serve_forever, args=[0.05]).start()
            stack.callback(server.shutdown)
        yield


def tls_context(directory):
    """Returns a server's context with a new certificate, which it also accepts from clients."""
    certificate = os.environ["TEST_CERT"] = directory + "/certificate"
    key = os.environ["TEST_KEY"] = directory + "/key"
    command = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=test"
    options = ["-addext", "subjectAltName=IP:127.0.0.1", "-out", certificate, "-keyout", key]
    subprocess.check_output(command.split() + options, stderr=subprocess.STDOUT)

    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=certificate)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.load_cert_chain(certificate, key)
    return context
