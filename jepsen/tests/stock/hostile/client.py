"""A scripted stock minion, and the operator's view of the master that hostile.rs has started."""

import copy
import os
import subprocess
import time
import uuid

import salt.config
import salt.crypt
import salt.payload
import zmq

LAB = os.environ["LAB"]
REQUEST_ADDRESS = os.environ["REQUEST_ADDRESS"]
PUBLISH_ADDRESS = os.environ["PUBLISH_ADDRESS"]
BAD_LOAD = "bad load"

# The longest wait for anything, in seconds.
TIMEOUT = 120


def shell(line):
    """Runs a command of the operator, which must succeed, and returns its output."""
    return subprocess.check_output(line, shell=True, text=True, timeout=TIMEOUT).strip()


def metric(name):
    """Returns the sum of the master's metrics whose name and labels begin with `name`."""
    lines = shell('curl -sf --unix-socket "$API_SOCKET" http://master/metrics').splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


def eventually(check):
    """Calls `check` until its result is true, and returns that result."""
    deadline = time.monotonic() + TIMEOUT
    while not (result := check()):
        assert time.monotonic() < deadline, "the condition did not come true"
        time.sleep(0.1)
    return result


def connect(kind, address):
    """Opens a ZeroMQ socket. A subscriber subscribes to everything."""
    connection = zmq.Context.instance().socket(kind)
    connection.linger = 0
    connection.rcvtimeo = TIMEOUT * 1000
    if kind == zmq.SUB:
        connection.subscribe(b"")
    connection.connect(f"tcp://{address}")
    return connection


# All minions share this connection, so a master that trusted a connection would mix them up.
REQUESTS = connect(zmq.REQ, REQUEST_ADDRESS)


def send(message):
    """Sends raw bytes or an envelope to the request port, and returns the decoded reply."""
    REQUESTS.send(message if isinstance(message, bytes) else salt.payload.dumps(message))
    return salt.payload.loads(REQUESTS.recv())


def clear(load):
    """Returns the envelope of a request that is not sealed."""
    return {"enc": "clear", "version": 3, "load": load}


class Minion:
    """An accepted minion that sends only what a test tells it to."""

    def __init__(self, name, digest="SHA1"):
        self.id = name
        self.opts = {
            **salt.config.DEFAULT_MINION_OPTS,
            "id": name,
            "__role": "minion",
            "pki_dir": f"{LAB}/{name}",
            "cachedir": f"{LAB}/{name}",
            "master_uri": f"tcp://{REQUEST_ADDRESS}",
            "encryption_algorithm": f"OAEP-{digest}",
            "signing_algorithm": f"PKCS1v15-{digest}",
        }
        os.mkdir(self.opts["pki_dir"])
        self.auth = salt.crypt.SAuth(self.opts)
        self.tok = self.auth.gen_token(b"salt")

        eventually(lambda: not self.sign_in() and name in shell("salt-key -l unaccepted"))
        shell(f"salt-key -y -a {name}")
        eventually(self.sign_in)

    def sign_in(self):
        """Signs in, and returns whether the master has sent the keys."""
        load = self.auth.minion_sign_in_payload()
        keys = self.auth.handle_signin_response(load, send(clear(load)))
        if not isinstance(keys, dict):
            return False
        self.shared = salt.crypt.Crypticle(self.opts, keys["aes"])
        self.session = salt.crypt.Crypticle(self.opts, keys["session"])
        return True

    def envelope(self, cmd, key=None, **fields):
        """Returns a sealed request. `key` replaces the session key, and `fields` any field."""
        load = {"id": self.id, "tok": self.tok, "nonce": uuid.uuid4().hex, "ts": int(time.time())}
        return {
            "enc": "aes",
            "version": 3,
            "id": self.id,
            "enc_algo": self.opts["encryption_algorithm"],
            "sig_algo": self.opts["signing_algorithm"],
            "load": (key or self.session).dumps({**load, "cmd": cmd, **fields}),
        }

    def call(self, cmd, **fields):
        """Makes a request, and returns its result or BAD_LOAD."""
        nonce = uuid.uuid4().hex
        reply = send(self.envelope(cmd, nonce=nonce, **fields))
        return reply if reply == BAD_LOAD else self.session.loads(reply, nonce=nonce)

    def pillar(self, **fields):
        """Returns the pillar, after checking that the master has signed it for this request."""
        nonce = uuid.uuid4().hex
        reply = send(self.envelope("_pillar", nonce=nonce, **{"grains": {}, **fields}))
        signed = salt.crypt.Crypticle(self.opts, self.decrypt(reply["key"])).loads(reply["pillar"])
        assert self.verify(signed["data"], signed["sig"], self.opts["signing_algorithm"])

        data = salt.payload.loads(signed["data"])
        assert (data["key"], data["nonce"]) == (reply["key"], nonce)
        return data["pillar"]

    def decrypt(self, ciphertext):
        """Decrypts with the minion's private key. Raises ValueError if that is the wrong key."""
        return self.auth.get_keys().decrypt(ciphertext, self.opts["encryption_algorithm"])

    def verify(self, message, signature, algorithm):
        """Returns whether the master has made `signature`."""
        path = f"{self.opts['pki_dir']}/minion_master.pub"
        return salt.crypt.verify_signature(path, message, signature, algorithm)

    def receive(self, subscriber):
        """Returns the next publication, after checking its signature."""
        message = salt.payload.loads(subscriber.recv())
        assert self.verify(message["load"], message["sig"], message["sig_algo"])

        # A copy remembers no serial number, so a test can read its subscribers in any order.
        return copy.copy(self.shared).loads(message["load"])

    def next_job(self, subscriber):
        """Returns the next publication that is not one of the gateway's own queries."""
        return eventually(lambda: (job := self.receive(subscriber))["user"] != "saltern" and job)

    def answer(self, job, value):
        """Sends `value` as the return of `job`, and returns the master's reply."""
        return self.call("_return", jid=job["jid"], fun=job["fun"], **{"return": value})

    def attach(self):
        """Subscribes, answers the probe, and returns the subscriber."""
        subscriber = connect(zmq.SUB, PUBLISH_ADDRESS)
        self.answer(self.receive(subscriber), None)
        eventually(lambda: '"connected"' in shell(f"saltern minion show {self.id} -o json"))
        return subscriber
