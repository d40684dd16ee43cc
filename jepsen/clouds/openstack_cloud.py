"""Keystone, and Nova's API, scheduler and conductor over a fake hypervisor, behind a proxy.

Nova runs as in its own functional tests, where Glance, Neutron and Cinder are fixtures without an
API. The proxy lists the images and networks of these fixtures, and has Keystone check each token.
"""

import json
import os
import secrets
import subprocess
import sys
import warnings
from pathlib import Path

os.environ["OS_NOVA_DISABLE_EVENTLET_PATCHING"] = "1"

# Keystone starts while Nova is imported. It exits when this process closes the pipe.
KEYSTONE = subprocess.Popen(
    [sys.executable, Path(__file__).with_name("keystone_server.py")],
    stdin=subprocess.PIPE,
    stdout=subprocess.PIPE,
)

from nova.tests.functional import integrated_helpers

import requests
from werkzeug.test import Client
from werkzeug.wrappers import Response

from harness import Proxy, answer_commands


def reply(body, status=200):
    return Response(json.dumps(body), status, content_type="application/json")


class OpenStack(Proxy):
    def __init__(self, nova):
        super().__init__()
        self.nova = nova
        self.http = requests.Session()
        self.http.trust_env = False
        # The number of further listings that are empty after each creation.
        self.lag = 0
        self.empty_listings = 0

        keystone = json.loads(KEYSTONE.stdout.readline())
        self.keystone = keystone["url"]
        self.admin_token = self.log_in("admin", keystone["password"])

    def identity(self, method, path, body=None, token=None):
        headers = {"X-Auth-Token": token or self.admin_token}
        response = self.http.request(
            method, f"{self.keystone}/v3/{path}", json=body, headers=headers
        )
        response.raise_for_status()
        return response.content and response.json()

    def log_in(self, name, password):
        """Returns a token of a user for the project of the same name."""
        named = {"name": name, "domain": {"id": "default"}}
        identity = {"methods": ["password"], "password": {"user": {**named, "password": password}}}
        body = {"auth": {"identity": identity, "scope": {"project": named}}}
        return self.http.post(f"{self.keystone}/v3/auth/tokens", json=body).headers[
            "X-Subject-Token"
        ]

    def furnish(self):
        """Creates a user and the catalog, and returns the greeting."""

        def create(kind, **fields):
            return self.identity("POST", f"{kind}s", {kind: fields})[kind]["id"]

        # The password has characters that both JSON and curl's configuration have to escape.
        secret = secrets.token_hex()
        password = secret + ' "\\é'
        user = create("user", name="demo", password=password)
        project = create("project", name="demo", domain_id="default")
        role = self.identity("GET", "roles?name=member")["roles"][0]["id"]
        self.identity("PUT", f"projects/{project}/users/{user}/roles/{role}")

        kind = "application_credential"
        token = self.log_in("demo", password)
        credential = self.identity("POST", f"users/{user}/{kind}s", {kind: {"name": "a"}}, token)[
            kind
        ]
        self.issued_secrets |= {secret, credential["secret"]}

        # Only the public endpoints of the region `west` work.
        create("region", id="east")
        create("region", id="west")
        for service, path in (("compute", "v2.1"), ("image", "image"), ("network", "network/")):
            service = create("service", type=service)
            for region, interface, url in (
                ("east", "public", f"{self.url}/wrong"),
                ("west", "internal", f"{self.url}/wrong"),
                ("west", "public", f"{self.url}/{path}"),
            ):
                create(
                    "endpoint", service_id=service, region_id=region, interface=interface, url=url
                )

        # No host has the disk for the first flavor, and the second exceeds the quota of cores.
        for name, cores, disk in (("no-host", 1, 10**8), ("over-quota", 1000, 1)):
            flavor = {"name": name, "vcpus": cores, "ram": 512, "disk": disk}
            self.nova.admin_api.post_flavor({"flavor": flavor})
        self.image = "155d900f-4e14-4e4c-a73d-069cbf4541e6"
        self.nova.glance.images[self.image]["name"] = "Debian 12"

        login = {"username": "demo", "password": password, "project_name": "demo"}
        return {
            "password": {"auth_url": self.url, "user_domain_name": "Default", **login},
            "application": {
                "auth_url": f"{self.url}/v3/",
                f"{kind}_id": credential["id"],
                f"{kind}_secret": credential["secret"],
            },
            "image": self.image,
            "network": self.nova.neutron.network_1["id"],
        }

    # --- Requests ---

    def action_of(self, request):
        return "DELETE" if request.method == "DELETE" else f"{request.method} {request.path}"

    def throttled(self):
        return reply({"overLimit": {"message": "This request was rate-limited."}}, 429)

    def handle(self, action, request):
        tokens = f"{self.keystone}/v3/auth/tokens"
        if action == "POST /v3/auth/tokens":
            answer = self.http.post(tokens, json=request.json)
            if answer.ok:
                self.issued_secrets.add(answer.headers["X-Subject-Token"])
            return Response(answer.content, answer.status_code, dict(answer.headers))

        headers = {"X-Auth-Token": self.admin_token}
        headers["X-Subject-Token"] = request.headers["X-Auth-Token"]
        if not self.http.head(tokens, headers=headers).ok:
            return reply({"error": {"message": "The token is not valid."}}, 401)

        fixtures = {
            "GET /image/v2/images": self.nova.glance.images.values(),
            "GET /network/v2.0/networks": [self.nova.neutron.network_1],
        }
        if action in fixtures:
            name = request.args["name"]
            found = [
                {"id": it["id"], "name": name} for it in fixtures[action] if it["name"] == name
            ]
            return reply({action.split("/")[-1]: found})

        if action == "POST /v2.1/servers":
            self.record_user_data(request.json["server"].get("user_data"))
            self.empty_listings = self.lag
        if action == "GET /v2.1/servers/detail" and self.empty_listings:
            self.empty_listings -= 1
            return reply({"servers": []})
        return self.forward(request)

    def forward(self, request):
        headers = {
            **request.headers,
            "X-Auth-User": "fake",
            "X-Auth-Project-Id": self.nova.api.project_id,
            "X-Roles": "reader,member",
        }
        answer = Client(self.nova.api_fixture.app()).open(
            request.full_path, method=request.method, headers=headers, data=request.get_data()
        )
        return Response(answer.data, answer.status_code, content_type=answer.content_type)

    # --- Commands ---

    def set_lag(self, listings):
        self.lag = listings

    def add_instance(self, name):
        self.nova._create_server(name=name, image_uuid=self.image, flavor_id="1", networks="none")

    def instances(self):
        servers = []
        query = {}
        while page := self.nova.admin_api.get_servers(search_opts=query):
            servers += page
            query = {"marker": page[-1]["id"]}
        return [{**server, "state": server["status"]} for server in servers]


class Nova(integrated_helpers._IntegratedTestBase):
    microversion = "2.52"
    # Servers are built and deleted after the API has answered, as in a real cloud.
    CAST_AS_CALL = False

    def _setup_services(self):
        # Nova's tests turn the deprecation warnings of its libraries into errors.
        warnings.simplefilter("ignore")
        self.flags(api_paste_config=f"{sys.prefix}/etc/nova/api-paste.ini", group="wsgi")
        self.flags(compute_driver="fake.FakeDriver")
        # On a busy machine, a late heartbeat must not take the only host out of service.
        self.flags(service_down_time=3600)
        # Every listing of more than two servers or flavors has several pages.
        self.flags(max_limit=2, group="api")
        super()._setup_services()

    def runTest(self):
        cloud = OpenStack(self)
        answer_commands(cloud, cloud.furnish())


Nova().debug()
