"""Points the tests of salt-api, and Salt's runner and wheel clients, at a master's own salt-api."""

import datetime
import json
import os
import re
import subprocess
import time
import unittest.mock
import urllib.error
import urllib.request

import pytest

from . import cluster, configuration, programs, record
from .client import recorded

# The field of a request that names the identity provider, in a form, in JSON or in YAML.
EAUTH = re.compile(r"""(eauth["']?\s*[=:]\s*["']?)(\w+)""")


def url_of(master):
    return f"http://{master.address}:{master.api['port']}"


def serve(config):
    """Restarts the master if its salt-api does not have the options of `config`."""
    master = cluster.master_of(config)
    listener = {**config.get("rest_cherrypy", {}), "port": master.api["port"], "disable_ssl": True}
    clients = config.get("netapi_enable_clients", [])
    directory = configuration.imported_options(
        {"rest_cherrypy": listener, "netapi_enable_clients": clients}
    )
    # The import leaves out a salt-api without clients, but the tests still sign in there.
    imported = configuration.read_yaml(directory / "master.yaml").get("salt_api", {"clients": []})
    master.set_api({**imported, **cluster.API_DEFAULT})


def prepare_request(config, path, body):
    """Lets the master know the provider that the body names. Returns the body to send."""
    master = cluster.master_of(config)
    master.update_files()
    found = EAUTH.search(body) if isinstance(body, str) else None
    if not found or found[2] not in ("auto", "pam"):
        return body
    master.use_provider(config, found[2])
    if path == "/login":
        master.import_extra_perms()
    return EAUTH.sub(r"\1pam", body)


def post(config, path, value):
    """Returns the value of the response, or raises the exception that Salt's client would."""
    from salt import exceptions

    body = prepare_request(config, path, json.dumps(value))
    url = url_of(cluster.master_of(config)) + path
    request = urllib.request.Request(url, body.encode(), {"Content-Type": "application/json"})
    started = time.monotonic()
    try:
        response = urllib.request.urlopen(request, timeout=programs.TIMEOUT_SECONDS)
    except urllib.error.HTTPError as error:
        response = error
    text = response.read().decode()
    record.add_call(["POST", path, body], response.status, text, "", started)

    if response.status == 401:
        raise exceptions.EauthAuthenticationError(json.loads(text)["return"])
    if response.status != 200:
        raise exceptions.SaltInvocationError(json.loads(text)["return"])
    return json.loads(text)


def run_low(config, low):
    results = post(config, "/run", low)["return"]
    return results if low["client"] == "local_batch" else results[0]


# --- Salt's Python clients ---


class NetapiClient:
    # The fixtures mock this method.
    _is_master_running = None

    def __init__(self, opts):
        self.opts = opts

    def run(self, low):
        serve(self.opts)
        return run_low(self.opts, low)


class LoadAuth:
    def __init__(self, opts, *_):
        self.opts = opts

    def mk_token(self, credentials):
        return post(self.opts, "/token", credentials)[0]


class RunnerClient:
    """Calls salt-api if it is given credentials, and otherwise `salt-run`."""

    kind = "runner"
    prefix = ""

    def __init__(self, opts):
        self.opts = opts

    def _call(self, low, client):
        cluster.master_of(self.opts).set_api(cluster.API_DEFAULT)
        if low.get("eauth") == "auto":
            # PAM knows only the users of the host.
            subprocess.run(["useradd", low["username"]], capture_output=True)
        return run_low(self.opts, {**low, "client": client})

    def cmd_sync(self, low, timeout=None, full_return=False):
        return self._call({**low, "full_return": True} if full_return else low, self.kind)

    def cmd_async(self, low):
        return self._call(low, f"{self.kind}_async")

    def master_call(self, **low):
        return self.cmd_async(low)

    def cmd(self, fun, arg=(), kwarg=None, flags=(), **_):
        directory = cluster.prepare_command(self.opts, "salt-run")
        words = ["salt-run", "-c", directory, "--out=json", *flags, self.prefix + fun]
        result = programs.run(words + programs.to_words(fun, arg, kwarg or {}), {})
        try:
            return json.loads(result.stdout)
        except ValueError:
            return result.stdout + result.stderr

    def get_docs(self, arg=None):
        from saltern_client import runner

        with unittest.mock.patch.dict(os.environ, cluster.master_of(self.opts).environment):
            instance = runner.RunnerClient()
        return recorded(["RunnerClient.get_docs", arg], lambda: instance.get_docs(arg))

    def run(self):
        args = list(self.opts["arg"])
        kwargs = dict(args.pop()) if args and isinstance(args[-1], dict) else {}
        kwargs.pop("__kwarg__", None)
        # Salt's class chooses the id of its call too.
        self.jid = datetime.datetime.now(datetime.timezone.utc).strftime("%Y%m%d%H%M%S%f")
        return self.cmd(self.opts["fun"], args, kwargs, flags=[f"--jid={self.jid}"])


class WheelClient(RunnerClient):
    kind = "wheel"
    prefix = "wheel."

    def __init__(self, opts):
        super().__init__(opts)
        # The tests look for the master's RSA key. The command keeps an existing one.
        cluster.master_of(opts).run("saltern", "cluster", "gateway", "init")

    def master_call(self, **low):
        return self.cmd_sync(low)


# --- The tests of rest_cherrypy ---


class HttpServer:
    """The replacement for the server that would run Salt's application in the test's process."""

    # The options with which the test has built that application.
    config = None

    def __init__(self, io_loop, client_headers=None, **_):
        from tests.support.netapi import TestsHttpClient

        serve(self.config)
        address = url_of(cluster.master_of(self.config))
        self.client = TestsHttpClient(address=address, io_loop=io_loop, headers=client_headers)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.client.client.close()


def replace_http():
    import salt.netapi.rest_cherrypy.app
    import tests.support.netapi as support

    stock_get_app = salt.netapi.rest_cherrypy.app.get_app
    stock_fetch = support.TestsHttpClient.fetch

    def get_app(config):
        HttpServer.config = config
        return stock_get_app(config)

    async def fetch(self, path, **options):
        original = options.get("body")
        options["body"] = prepare_request(HttpServer.config, path, original)
        options.setdefault("request_timeout", programs.TIMEOUT_SECONDS)

        started = time.monotonic()
        response = None
        try:
            response = await stock_fetch(self, path, **options)
            if options["body"] != original and response.body:
                response._body = re.sub(r'("eauth": ?)"pam"', r'\1"auto"', response.body)
            return response
        except Exception as error:
            response = getattr(error, "response", None)
            raise
        finally:
            text = f"{dict(response.headers)} {response.body}" if response else ""
            record.add_call([path, options], response and response.code, text, "", started)

    salt.netapi.rest_cherrypy.app.get_app = get_app
    support.TestsHttpClient.fetch = fetch
    support.TestsTornadoHttpServer = HttpServer


@pytest.fixture(autouse=True)
def master_for_salt_api(request):
    """Starts a master for the functional tests of salt-api, because its salt-api is part of it."""
    if "functional/netapi" in request.node.nodeid:
        request.getfixturevalue("salt_master_factory").start()


@pytest.fixture(autouse=True)
def master_for_salt_run(request):
    """Starts a master for the tests that call runners without one, because masters run them."""
    if "functional/cli/test_salt_run_.py" in request.node.nodeid:
        request.getfixturevalue("salt_master_factory").start()


def install():
    import salt.auth
    import salt.netapi
    import salt.runner
    import salt.wheel

    replace_http()
    salt.auth.LoadAuth = LoadAuth
    salt.netapi.NetapiClient = NetapiClient
    salt.runner.Runner = salt.runner.RunnerClient = RunnerClient
    salt.wheel.Wheel = salt.wheel.WheelClient = WheelClient
