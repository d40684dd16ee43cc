#!/usr/bin/env python3
"""An example for the driver `program`. Each of its instances is a JSON file in a directory."""

import fcntl
import json
import os
import sys
from pathlib import Path

REFUSED = 65
UNAVAILABLE = 75


def fail(code, message):
    print(message, file=sys.stderr)
    sys.exit(code)


def load(path):
    return json.loads(path.read_text())


def save(instance):
    temporary = directory / "new"
    temporary.write_text(json.dumps(instance))
    temporary.rename(directory / f"{instance['id']}.json")
    return instance


def list_instances():
    return [load(path) for path in sorted(directory.glob("*.json"))]


def create():
    # The id comes from the tag, so a repeated request finds the first one's instance.
    path = directory / f"vm-{request['tag'].split('/')[1]}.json"
    if path.exists():
        return load(path)

    if "images" in options and request["image"] not in options["images"]:
        fail(REFUSED, f"the image {request['image']} does not exist")
    if "quota" in options and len(list_instances()) >= options["quota"]:
        fail(REFUSED, f"the quota of {options['quota']} instances is used up")

    keys = ["tag", "name", "profile", "island", "image", "size", "user_data", "script"]
    return save({"id": path.stem, "state": "running", **{key: request[key] for key in keys}})


def destroy():
    (directory / f"{request['id']}.json").unlink(missing_ok=True)


def set_state(state):
    return save({**load(directory / f"{request['id']}.json"), "state": state})


request = json.load(sys.stdin)
options = request["options"]
directory = Path(options["directory"])

# The user data contains a token, and several copies of this program run at the same time.
os.umask(0o077)
directory.mkdir(parents=True, exist_ok=True)
fcntl.flock(os.open(directory, os.O_RDONLY), fcntl.LOCK_EX)

# Two files stand for a real provider's authentication and throttling.
token = directory / "token"
if token.exists() and token.read_text().strip() != request["credentials"].get("token"):
    fail(REFUSED, "the token is wrong")
if (directory / "busy").exists():
    (directory / "busy").unlink()
    fail(UNAVAILABLE, "too many requests")

actions = {
    "list": list_instances,
    "create": create,
    "destroy": destroy,
    "start": lambda: set_state("running"),
    "stop": lambda: set_state("stopped"),
}
json.dump(actions[sys.argv[-1]](), sys.stdout)
