"""Sends requests to the masters that the variables SALTERN_* name, and fails over between them.

All attempts of a write carry one request id, so it takes effect at most once. Every request carries
the newest log index seen so far, so that no master responds with older data than the one before.
"""
import contextlib
import hashlib
import http.client
import json
import os
import socket
import ssl
import time
import urllib.parse
import uuid
from pathlib import Path

from .exceptions import (
    AuthenticationError, AuthorizationError, SaltClientError, SaltInvocationError,
)

SOCKET_DEFAULT = "unix:///run/saltern/master.sock"
PORT_DEFAULT = 4511
# The time after which a silent master is skipped. A stream has a keepalive every three seconds.
SILENCE_SECONDS = 15
# The time for which a request is repeated. It covers several elections.
RETRY_SECONDS = 30
PAUSE_SECONDS = 0.25
# The same limit on a response as in the command `saltern`.
RESPONSE_BYTES_MAX = 256 << 20
# The bytes that precede an Ed25519 public key in a certificate (RFC 8410, section 4).
ED25519_PREFIX = bytes.fromhex("302a300506032b6570032100")

# The ways in which a connection fails, including a truncated JSON document.
BROKEN = (OSError, http.client.HTTPException, ValueError)
TRANSIENT_CODES = ("no_quorum", "unknown", "busy")
EXCEPTIONS = {
    "denied": AuthenticationError,
    "forbidden": AuthorizationError,
    "invalid": SaltInvocationError,
}


class Api:
    """The masters of one cluster. Each request has its own connection, so threads may share it."""

    def __init__(self):
        addresses = (os.environ.get("SALTERN_SERVER") or SOCKET_DEFAULT).split(",")
        try:
            self._servers = [_Server(each.strip()) for each in addresses if each.strip()]
            if not self._servers:
                raise ValueError("SALTERN_SERVER lists no address")
            self._headers = {"Content-Type": "application/json", **_authorization()}
        except (OSError, ValueError) as error:
            raise SaltClientError(f"cannot use the variables SALTERN_*: {error}") from None

        # The index of the master to try first.
        self.current = 0
        self._log_index = 0

    def get(self, path, **query):
        """Returns the value at `path`, from a master that has a quorum."""
        return self._send(path, query, self._read_current)

    def post(self, path, body, request_id=None, **query):
        """Posts `body` and returns the response's value."""
        try:
            body = json.dumps(body, allow_nan=False).encode()
        except (TypeError, ValueError) as error:
            raise SaltInvocationError(f"{error}; pass only values that JSON can hold") from None
        return self._send(path, query, self._read_value, body, request_id or uuid.uuid4().hex)

    def events(self, path):
        """Yields the events at `path`, and None for each keepalive, until the stream breaks."""
        with self._send(path, {}, lambda response: response) as response:
            server = self.current
            with contextlib.suppress(*BROKEN):
                while line := response.readline(RESPONSE_BYTES_MAX):
                    if line.startswith(b"data:"):
                        yield json.loads(line[len("data:"):])
                    elif line.startswith(b":"):
                        yield None
                        if self.current != server:
                            # Another request has found this master to be out of date.
                            return

        self.current = (server + 1) % len(self._servers)
        time.sleep(PAUSE_SECONDS)

    def _send(self, path, query, read, body=None, request_id=None):
        """Tries the masters in turn, and returns `read(response)` for the first success."""
        url = f"{path}?{urllib.parse.urlencode({**query, 'log_index': self._log_index})}"
        headers = {**self._headers, **({"saltern-request": request_id} if request_id else {})}
        failures = {}
        # Without any earlier contact, a wrong address is more likely than an outage.
        had_contact = self._log_index > 0
        is_unknown = False

        for index in self._attempts(lambda: had_contact):
            server = self._servers[index]
            code = None
            try:
                with server.connect() as connection:
                    had_contact = True
                    code = "unknown"
                    response = server.exchange(connection, url, headers, body)
                if response.status == 200:
                    self.current = index
                    return read(response)

                error = _read_json(response)["error"]
                code = error["code"]
                failures[server.address] = error["message"]
            except (*BROKEN, KeyError, TypeError) as error:
                failures[server.address] = str(error)

            is_unknown |= code == "unknown" and body is not None
            if code is not None and code not in TRANSIENT_CODES:
                if is_unknown:
                    break
                raise EXCEPTIONS.get(code, SaltClientError)(failures[server.address], code)

        causes = ", ".join(f"{address}: {cause}" for address, cause in failures.items())
        if is_unknown:
            raise SaltClientError(
                f"the outcome of request {request_id} is unknown ({causes}); check whether it "
                "took effect before you repeat it",
                "unknown",
            )
        raise SaltClientError(
            f"no master has served {path} ({causes}); check SALTERN_SERVER and the masters", code
        )

    def _attempts(self, should_repeat):
        """Yields the index of each master, in rounds, until the time for retries is over."""
        deadline = time.monotonic() + RETRY_SECONDS
        first = self.current
        while True:
            yield from range(first, len(self._servers))
            yield from range(first)
            if time.monotonic() >= deadline or not should_repeat():
                return
            time.sleep(PAUSE_SECONDS)

    def _read_value(self, response):
        return self._unwrap(_read_json(response))

    def _read_current(self, response):
        answer = _read_json(response)
        if answer.get("stale_ms") is not None:
            raise ConnectionError("this master has no quorum")
        return self._unwrap(answer)

    def _unwrap(self, answer):
        self._log_index = max(self._log_index, answer["log_index"])
        return answer["value"]


class _Server:
    """One master, on a Unix socket or behind TLS. Raises ValueError if it is misconfigured."""

    def __init__(self, address):
        self.address = address
        self._headers = {}
        ca_file = os.environ.get("SALTERN_CA_FILE")
        fingerprint = os.environ.get("SALTERN_CA_FINGERPRINT")
        if ca_file and fingerprint:
            raise ValueError("SALTERN_CA_FILE and SALTERN_CA_FINGERPRINT are both set; unset one")

        has_scheme = address.startswith(("/", "unix:")) or "://" in address
        self._url = urllib.parse.urlsplit(address if has_scheme else f"https://{address}")
        self._port = self._url.port or PORT_DEFAULT
        self._tls = None

        scheme, host, path, query, fragment = self._url
        if scheme in ("", "unix") and path.startswith("/") and not host + query + fragment:
            # The master refuses the request if it belongs to another cluster.
            if ca_file or fingerprint:
                self._headers["saltern-ca"] = fingerprint or _fingerprints(_tls_context(ca_file))
        elif scheme == "https" and host and path + query + fragment in ("", "/"):
            self._tls = _tls_context(ca_file)
        else:
            raise ValueError(f"invalid address {address!r}; use https://HOST:4511 or unix:///PATH")

    def connect(self):
        """Returns a connected socket. If this fails, the master has received no request."""
        if self._tls:
            plain = socket.create_connection((self._url.hostname, self._port), SILENCE_SECONDS)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return self._tls.wrap_socket(plain, server_hostname=self._url.hostname)

        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(SILENCE_SECONDS)
            connection.connect(self._url.path)
            return connection.dup()

    def exchange(self, connection, url, headers, body):
        """Sends a request. The response keeps the connection open until it is closed itself."""
        client = http.client.HTTPConnection(self._url.hostname or "localhost", self._port)
        client.sock = connection
        client.request("GET" if body is None else "POST", url, body, {**headers, **self._headers})
        return client.getresponse()


def _authorization():
    """Returns the header with the token, or no header if there is no token."""
    token = os.environ.get("SALTERN_TOKEN")
    if os.environ.get("SALTERN_TOKEN_FILE"):
        token = Path(os.environ["SALTERN_TOKEN_FILE"]).read_text()
    elif not token:
        return {}

    token = token.strip()
    if not token or not all("!" <= character <= "~" for character in token):
        raise ValueError("the token is empty or malformed; use one from `saltern token create`")
    return {"Authorization": f"Bearer {token}"}


def _tls_context(ca_file):
    if not ca_file:
        raise ValueError(
            "Python cannot verify an https server without SALTERN_CA_FILE; set it, instead of "
            "SALTERN_CA_FINGERPRINT, to a copy of ca.pem from a master's data directory"
        )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=Path(ca_file).read_text())
    # The second name asks for the certificate from the cluster's CA, and not the operator's own.
    context.set_alpn_protocols(["http/1.1", "saltern-cluster-ca"])
    return context


def _fingerprints(context):
    """Returns the fingerprints of the CAs that `context` trusts, separated by commas."""
    keys = (der.partition(ED25519_PREFIX)[2][:32] for der in context.get_ca_certs(binary_form=True))
    return ",".join(hashlib.sha256(key).hexdigest() for key in keys)


def _read_json(response):
    with response:
        return json.loads(response.read(RESPONSE_BYTES_MAX))
