"""moto's EC2 with signature checks, behind a proxy that adds what moto lacks.

The proxy follows AWS's documentation for client tokens, quotas, listings that lag, instances that
take time to shut down, and version 2 of the instance metadata service.
"""

import json
import os
import secrets
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

os.environ["MOTO_ENABLE_AMI_VALIDATION"] = "1"
os.environ["MOTO_EC2_ENABLE_INSTANCE_TYPE_VALIDATION"] = "1"

import boto3
from moto import settings
from moto.ec2.models import ec2_backends
from moto.iam.models import iam_backends
from moto.server import create_backend_app
from moto.sts.models import sts_backends
from werkzeug.test import Client
from werkzeug.wrappers import Response

from harness import Proxy, answer_commands, listen

ACCOUNT = "123456789012"
REGION = "eu-west-1"
PAGE_SIZE = 20
# The account's quota for this instance type is zero.
SIZE_OVER_QUOTA = "m5.24xlarge"
POLICY = json.dumps(
    {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": "ec2:*", "Resource": "*"}],
    }
)


def error(status, code, message):
    fields = f"<Code>{code}</Code><Message>{message}</Message>"
    return Response(f"<Response><Errors><Error>{fields}</Error></Errors></Response>", status)


class Ec2(Proxy):
    def __init__(self):
        super().__init__()
        self.moto = create_backend_app("ec2")
        self.backend = ec2_backends[ACCOUNT][REGION]
        # The first request and its answer, for each client token.
        self.tokens = {}
        # The ids that listings leave out, or None if listings do not lag.
        self.hidden = None
        # The number of further listings in which each instance is still shutting down.
        self.shutting_down = {}
        self.pages = {}
        self.bodies = []
        self.metadata_token = secrets.token_hex()

        iam = iam_backends[ACCOUNT]["aws"]
        iam.create_user(REGION, "saltern")
        iam.put_user_policy("saltern", "ec2", POLICY)
        self.key = iam.create_access_key("saltern")
        role = iam.create_role("cloud", "{}", "/", None, "", [], "3600")
        iam.put_role_policy("cloud", "ec2", POLICY)
        iam.create_instance_profile("web", "/", [])
        self.role = sts_backends[ACCOUNT]["aws"].assume_role(
            REGION, "i", role.arn, None, 3600, None
        )
        self.issued_secrets |= {self.key.secret_access_key, self.key.access_key_id}
        self.issued_secrets |= {self.role.secret_access_key, self.role.session_token}

        # The test's own view of the account does not pass through the proxy.
        settings.INITIAL_NO_AUTH_ACTION_COUNT = 0
        self.client = boto3.client(
            "ec2",
            REGION,
            endpoint_url=listen(self.moto),
            aws_access_key_id=self.key.access_key_id,
            aws_secret_access_key=self.key.secret_access_key,
        )

    def furnish(self):
        """Creates the objects that profiles name, and returns the greeting."""
        # Two VPCs have a security group of the same name.
        for name in ("other", "private"):
            vpc = self.client.create_vpc(CidrBlock="10.0.0.0/16")["Vpc"]["VpcId"]
            subnet = self.client.create_subnet(VpcId=vpc, CidrBlock="10.0.0.0/24")["Subnet"]
            tags = [{"Key": "Name", "Value": name}]
            self.client.create_tags(Resources=[subnet["SubnetId"]], Tags=tags)
            group = self.client.create_security_group(GroupName="web", Description="-", VpcId=vpc)

        self.image = self.client.register_image(Name="debian-12")["ImageId"]
        provider = {
            "driver": "ec2",
            "endpoint": self.url,
            "location": REGION,
            "id": self.key.access_key_id,
            "key": self.key.secret_access_key,
        }
        ids = {"image": self.image, "subnet": subnet["SubnetId"], "group": group["GroupId"]}
        return {"provider": provider, **ids}

    # --- Requests ---

    def action_of(self, request):
        self.bodies.append(request.get_data(as_text=True))
        return request.form.get("Action", "metadata")

    def throttled(self):
        return error(503, "RequestLimitExceeded", "Request limit exceeded.")

    def handle(self, action, request):
        # moto does not check the token that belongs to temporary credentials.
        if self.role.access_key_id in request.headers.get("Authorization", ""):
            if request.headers.get("X-Amz-Security-Token") != self.role.session_token:
                return error(401, "AuthFailure", "The security token is missing.")

        handlers = {
            "metadata": self.metadata,
            "RunInstances": self.run,
            "DescribeInstances": self.describe,
            "TerminateInstances": self.terminate,
        }
        return handlers.get(action, self.forward)(request)

    def forward(self, request):
        answer = Client(self.moto).post(
            base_url=self.url, headers=list(request.headers), data=request.get_data()
        )
        return Response(answer.data, answer.status_code)

    def metadata(self, request):
        if (request.method, request.path) == ("PUT", "/latest/api/token"):
            return Response(self.metadata_token)
        if request.headers.get("X-aws-ec2-metadata-token") != self.metadata_token:
            return Response(status=401)

        credentials = {
            "AccessKeyId": self.role.access_key_id,
            "SecretAccessKey": self.role.secret_access_key,
            "Token": self.role.session_token,
        }
        name = request.path.removeprefix("/latest/meta-data/iam/security-credentials/")
        return Response({"": "cloud", "cloud": json.dumps(credentials)}[name])

    def run(self, request):
        token = request.form.get("ClientToken") or secrets.token_hex()
        if len(token) > 64:
            return error(400, "InvalidParameterValue", "The client token is too long.")
        if token in self.tokens:
            form, answer = self.tokens[token]
            if form != request.form:
                return error(400, "IdempotentParameterMismatch", "The arguments have changed.")
            return Response(answer)
        if request.form["InstanceType"] == SIZE_OVER_QUOTA:
            return error(400, "VcpuLimitExceeded", "You have requested more vCPU capacity.")

        response = self.forward(request)
        if response.status_code == 200:
            self.tokens[token] = (request.form, response.data)
            self.record_user_data(request.form.get("UserData"))
            instance = ElementTree.fromstring(response.data).findtext(".//{*}instanceId")
            if self.hidden is not None:
                self.hidden.add(instance)

            # moto enforces this attribute, but does not read it from this request.
            is_protected = request.form.get("DisableApiTermination") == "true"
            self.backend.get_instance(instance).disable_api_termination = is_protected
        return response

    def terminate(self, request):
        response = self.forward(request)
        if response.status_code == 200:
            self.shutting_down.setdefault(request.form["InstanceId.1"], 1)
        return response

    def describe(self, request):
        if "NextToken" in request.form:
            return self.page(self.pages[request.form["NextToken"]])
        response = self.forward(request)
        if response.status_code != 200:
            return response

        visible = []
        for reservation in ElementTree.fromstring(response.data).find("{*}reservationSet"):
            instance = reservation.findtext(".//{*}instanceId")
            if self.shutting_down.get(instance):
                self.shutting_down[instance] -= 1
                reservation.find(".//{*}instanceState/{*}name").text = "shutting-down"
            else:
                self.shutting_down.pop(instance, None)
            if instance not in (self.hidden or ()):
                visible.append(ElementTree.tostring(reservation, "unicode"))
        return self.page(visible)

    def page(self, reservations):
        """Returns the first reservations. EC2 may send fewer than the client has asked for."""
        content = f"<reservationSet>{''.join(reservations[:PAGE_SIZE])}</reservationSet>"
        if len(reservations) > PAGE_SIZE:
            token = secrets.token_hex() + "+/="
            self.pages[token] = reservations[PAGE_SIZE:]
            content += f"<nextToken>{token}</nextToken>"
        return Response(f"<DescribeInstancesResponse>{content}</DescribeInstancesResponse>")

    # --- Commands ---

    def hide_new_instances(self, hides):
        self.hidden = set() if hides else None

    def add_instance(self, tags):
        tags = [{"Key": key, "Value": value} for key, value in tags.items()]
        self.client.run_instances(
            ImageId=self.image,
            InstanceType="t3.small",
            MinCount=1,
            MaxCount=1,
            TagSpecifications=[{"ResourceType": "instance", "Tags": tags}],
        )

    def instances(self):
        """Returns all instances. One counts as terminated once a client has been told so."""
        reservations = self.client.describe_instances()["Reservations"]
        instances = [instance for each in reservations for instance in each["Instances"]]
        for instance in instances:
            is_ending = instance["InstanceId"] in self.shutting_down
            instance["state"] = "shutting-down" if is_ending else instance["State"]["Name"]
            instance["Tags"] = {tag["Key"]: tag["Value"] for tag in instance["Tags"]}
            instance["name"] = instance["Tags"]["Name"]
        return instances

    def volumes(self, instance):
        """Returns the size of each device, and whether it is deleted with the instance."""
        filters = [{"Name": "attachment.instance-id", "Values": [instance]}]
        volumes = self.client.describe_volumes(Filters=filters)["Volumes"]
        devices = self.backend.get_instance(instance).block_device_mapping
        sizes = {volume["VolumeId"]: volume["Size"] for volume in volumes}
        return {name: [sizes[d.volume_id], d.delete_on_termination] for name, d in devices.items()}

    def replay(self, count, parallel):
        """Empties the account, and returns the seconds that curl needs for the first requests."""
        self.backend.reservations.clear()
        self.tokens.clear()

        def send(body):
            user = f"{self.key.access_key_id}:{self.key.secret_access_key}"
            config = f'user = "{user}"\ndata-raw = "{body}"\n'
            curl = ["curl", "-qsfK-", "--noproxy", "*", "--aws-sigv4", f"aws:amz:{REGION}:ec2"]
            subprocess.run(
                [*curl, self.url], input=config.encode(), capture_output=True, check=True
            )

        start = time.monotonic()
        with ThreadPoolExecutor(parallel) as pool:
            list(pool.map(send, self.bodies[:count]))
        return time.monotonic() - start


cloud = Ec2()
answer_commands(cloud, cloud.furnish())
