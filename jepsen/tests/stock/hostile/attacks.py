"""Attacks on the gateway. hostile.rs runs them against a master with the native minion minion-1.

The attacker has the keys of the accepted minion `hostile`, and can record all traffic.
"""

import contextlib
import copy
import json
import os
import random
import re
import socket
import time
import unittest
from pathlib import Path

import salt.crypt
import salt.payload
import zmq
from client import BAD_LOAD, LAB, PUBLISH_ADDRESS, REQUEST_ADDRESS, TIMEOUT
from client import Minion, clear, connect, eventually, metric, send, shell
from salt.exceptions import AuthenticationError, SaltClientError

# A relative path that leads from any of the master's directories to the test's directory.
ESCAPE = "../" * 16 + LAB.lstrip("/")

hostile = Minion("hostile")
victim = Minion("victim", digest="SHA224")


def sign_in(minion, **fields):
    return clear({**minion.auth.minion_sign_in_payload(), **fields})


def start_job(arguments):
    return re.search(r"\d{20}", shell(f"salt --async {arguments}"))[0]


def returns(jid):
    job = json.loads(shell(f'curl -sf --unix-socket "$API_SOCKET" http://master/v1/jobs/{jid}'))
    return {minion: entry["return"] for minion, entry in job["value"]["returns"].items()}


def events(tag):
    lines = shell(f"saltern event list --tag '{tag}' -o ndjson").splitlines()
    return [json.loads(line)["data"] for line in lines]


class Attacks(unittest.TestCase):
    def check_refused(self, reason, messages):
        """Checks that each message gets `bad load`, and is counted under `reason`."""
        counter = f'saltern_rejections_total{{reason="{reason}"}}'
        before = metric(counter)
        for message in messages:
            self.assertEqual(send(message), BAD_LOAD, message)
        self.assertEqual(metric(counter) - before, len(messages))

    def tearDown(self):
        """Checks that no attack has created a file, and that the victim is still served."""
        self.assertEqual(list(Path(LAB).glob("planted*")), [])
        self.assertEqual(victim.call("_file_list", saltenv="base"), ["motd"])

    def test_the_commands_of_operators_do_not_exist(self):
        """CVE-2020-11651, CVE-2020-11652"""
        job = {"tgt": "*", "fun": "cmd.run", "arg": [f"touch {LAB}/planted"], "user": "root"}
        loads = [
            {"cmd": "_prep_auth_info"},
            {"cmd": "_send_pub", **job},
            {"cmd": "publish", **job},
            {"cmd": "runner", "fun": "salt.cmd", "arg": ["cmd.run", *job["arg"]]},
            {"cmd": "wheel", "fun": "file_roots.write", "path": f"{ESCAPE}/planted", "data": "x"},
            {"cmd": "get_token", "token": f"{ESCAPE}/pillar/private.sls"},
        ]
        self.check_refused("gateway_unauthenticated", [clear(load) for load in loads])
        for load in loads:
            self.assertIs(hostile.call(**load), False, load)
        self.assertEqual(send(clear({"cmd": "ping"})), {"cmd": "ping"})

    def test_a_crafted_sign_in_leaves_no_key(self):
        """CVE-2017-12791, CVE-2017-14695, CVE-2017-14696"""
        keys = shell("salt-key -L")
        names = [f"{ESCAPE}/planted", "../minions/victim", "..", "a\\b", "a\0", "", "*", 1, None]
        public_keys = ["", None, salt.crypt.gen_keys(1024)[1]]

        self.check_refused("gateway_malformed", [sign_in(hostile, id=name) for name in names])
        messages = [sign_in(hostile, id="new", pub=key) for key in public_keys]
        self.check_refused("gateway_malformed", messages)
        self.assertEqual(shell("salt-key -L"), keys)

    def test_old_versions_of_the_protocol_are_refused(self):
        """CVE-2025-62349"""
        forged = hostile.envelope("_mine_flush", key=hostile.shared, id="victim")
        messages = [sign_in(hostile), hostile.envelope("_file_envs"), forged]
        old = [{**message, "version": version} for message in messages for version in range(3)]
        self.check_refused("gateway_old_protocol", [*old, {"enc": "aes", "load": forged["load"]}])

    def test_no_request_works_in_the_name_of_another_minion(self):
        """CVE-2024-38822"""
        stolen = {"id": "victim", "tok": victim.tok}
        forged, native = [], []
        for cmd in ["_pillar", "_return", "_mine", "_minion_event", "_file_recv", "minion_pub"]:
            forged += [
                clear({"cmd": cmd, **stolen}),
                hostile.envelope(cmd, **stolen),
                hostile.envelope(cmd, id="victim"),
                hostile.envelope(cmd, id="minion-1"),
                hostile.envelope(cmd, tok=victim.tok),
                hostile.envelope(cmd, tok=b""),
                victim.envelope(cmd, key=hostile.session),
                victim.envelope(cmd, key=hostile.shared),
                {**hostile.envelope(cmd), "id": "victim"},
            ]
            native.append({**hostile.envelope(cmd, id="minion-1"), "id": "minion-1"})

        self.check_refused("gateway_unauthenticated", forged)
        self.check_refused("not_accepted", native)

    def test_a_minion_gets_only_its_own_signed_pillar(self):
        """CVE-2022-22934"""
        self.assertEqual(victim.pillar(), {"owner": "victim", "private": True})
        for name in ["victim", "minion-1"]:
            pillar = hostile.pillar(grains={"id": name}, opts={"id": name}, minion_id=name)
            self.assertEqual(pillar, {"owner": "hostile"})

        # The reply to a recorded request is of no use, even with the attacker's own algorithm.
        reply = send({**victim.envelope("_pillar", grains={}), "enc_algo": "OAEP-SHA1"})
        self.assertRaises(ValueError, hostile.decrypt, reply["key"])
        self.assertRaises(AuthenticationError, hostile.shared.loads, reply["pillar"])

    def test_a_minion_cannot_choose_an_external_pillar(self):
        """CVE-2025-22237, CVE-2025-22241"""
        command = f"touch {LAB}/planted"
        for source in [
            {"git": [f"master ssh://-oProxyCommand={command}/x"]},
            {"virtkey": f"{ESCAPE}/planted"},
            {"cmd_yaml": command},
        ]:
            self.assertIn("cannot choose an external", hostile.pillar(ext=source)["_errors"][0])

    def test_a_minion_notices_a_changed_or_replayed_reply(self):
        """CVE-2022-22935, CVE-2022-22936"""
        request = sign_in(victim)
        reply = send(request)
        handle = victim.auth.handle_signin_response
        self.assertIn("session", handle(request["load"], reply))

        redirected = salt.payload.dumps({**salt.payload.loads(reply["load"]), "publish_port": 1})
        with self.assertRaisesRegex(SaltClientError, "signature"):
            handle(request["load"], {**reply, "load": redirected})
        with self.assertRaisesRegex(SaltClientError, "nonce"):
            handle(sign_in(victim)["load"], reply)

        file = send(victim.envelope("_serve_file", path="motd", saltenv="base"))
        with self.assertRaisesRegex(SaltClientError, "Nonce"):
            victim.session.loads(file, nonce="0" * 32)

    def test_a_minion_ignores_a_replayed_job(self):
        """CVE-2022-22936"""
        key = copy.copy(victim.shared)
        with victim.attach() as subscriber:
            jid = start_job("victim test.ping")
            recorded = []
            job = {"jid": None}
            while job["jid"] != jid:
                recorded.append(salt.payload.loads(subscriber.recv())["load"])
                job = key.loads(recorded[-1])
            victim.answer(job, True)

        for publication in recorded:
            self.assertEqual(key.loads(publication), {})

    def test_a_sign_in_in_the_name_of_another_minion_yields_no_key(self):
        reply = send(sign_in(victim, enc_algo="OAEP-SHA1"))
        self.assertRaises(ValueError, hostile.decrypt, salt.payload.loads(reply["load"])["session"])

        for name in ["victim", "minion-1"]:
            load = salt.payload.loads(send(sign_in(hostile, id=name))["load"])
            self.assertEqual(load, {"ret": False, "nonce": load["nonce"]})

    def test_replays_are_refused(self):
        """CVE-2024-38823"""
        event = {"cmd": "_minion_event", "tag": "once", "data": {}}
        recorded = [sign_in(victim), victim.envelope(**event), victim.envelope("_mine_flush")]
        for message in recorded:
            self.assertNotEqual(send(message), BAD_LOAD)

        # A master remembers 1,024 requests of each minion, and others cannot displace them.
        for _ in range(1100):
            self.assertIs(hostile.call("_register_resources", resources={}), True)

        stale = [victim.envelope(**event, ts=int(time.time()) + offset) for offset in [-7200, 7200]]
        self.check_refused("gateway_replay", recorded + stale)
        self.assertEqual(len(eventually(lambda: events("once"))), 1)

    def test_no_path_reads_a_file_outside_the_tree(self):
        """CVE-2024-22232, CVE-2025-22240"""
        served = hostile.call("_serve_file", path="motd", saltenv="base")
        self.assertEqual(served["data"], "public\n")

        for saltenv, path in [
            ("base", f"{ESCAPE}/pillar/private.sls"),
            ("base", f"|{ESCAPE}/pillar/private.sls"),
            ("base", f"{LAB}/pillar/private.sls"),
            ("base", f"private.sls?saltenv={ESCAPE}/pillar"),
            ("base", "private.sls"),
            (f"{ESCAPE}/pillar", "private.sls"),
            (f"{ESCAPE}/planted", "motd"),
        ]:
            self.assertEqual(hostile.call("_serve_file", path=path, saltenv=saltenv)["data"], "")
            self.assertEqual(hostile.call("_file_hash", path=path, saltenv=saltenv), "")

    def test_no_path_writes_a_file(self):
        """CVE-2024-22231, CVE-2024-38824, CVE-2025-22238"""
        upload = {"cmd": "_file_recv", "loc": 0, "size": 2, "data": b"\xff\x00"}
        self.assertIs(hostile.call(**upload, path=["allowed"]), True)

        planted = f"{ESCAPE}/planted"
        for path in [[planted], planted.split("/"), ["..", "victim", "planted"]]:
            self.assertIs(hostile.call(**upload, path=path), False, path)
        self.assertIs(hostile.answer({"jid": planted, "fun": "test.ping"}, True), False)
        self.assertIs(hostile.call("_syndic_return", load=[{"id": planted, "jid": "1"}]), False)

        mine = {**hostile.envelope("_mine", id=planted, data={"a": 1}), "id": planted}
        self.check_refused("gateway_malformed", [mine])

    def test_a_jid_opens_neither_a_file_nor_the_job_of_an_operator(self):
        """CVE-2025-22242"""
        os.mkfifo(f"{LAB}/pipe")
        jid = start_job("minion-1 test.ping")
        eventually(lambda: returns(jid))

        for name in [f"{ESCAPE}/pipe", f"{LAB}/pipe", jid]:
            self.assertIs(hostile.call("pub_ret", jid=name), False, name)

    def test_a_minion_cannot_send_the_events_of_masters_or_of_other_minions(self):
        """CVE-2025-22236, CVE-2025-22239"""
        jid = "20260102030405000006"
        data = {"id": "victim", "tgt": "*", "fun": "cmd.run", "arg": [f"touch {LAB}/planted"]}
        tags = ["salt/auth", "salt/key", "salt/minion/victim/start", "salt/beacon/victim/load/"]
        for tag in tags + [f"salt/job/{jid}/{end}" for end in ["publish", "new", "ret/victim"]]:
            hostile.call("_minion_event", tag=tag, data=data)
            hostile.call("_minion_event", events=[{"tag": tag, "data": data}])
            hostile.call("_minion_event", events=[{"tag": tag[5:], "data": data}], pretag="salt")

        hostile.call("_minion_event", tag="allowed", data=data)
        self.assertEqual(eventually(lambda: events("allowed"))[0]["id"], "hostile")
        self.assertNotIn("touch", json.dumps(events("salt/*")))

    def test_only_the_target_receives_a_job_and_can_answer_it(self):
        with (
            connect(zmq.SUB, PUBLISH_ADDRESS) as silent,
            hostile.attach() as hostile_jobs,
            victim.attach() as victim_jobs,
        ):
            probe = hostile.receive(silent)
            wait = f"timeout {TIMEOUT} cat {LAB}/gate"
            os.mkfifo(f"{LAB}/gate")
            jid = start_job(f"-L victim,minion-1 cmd.run '{wait}'")
            job = victim.next_job(victim_jobs)
            self.assertEqual((job["jid"], job["tgt"]), (jid, ["victim"]))

            # Besides a plain return, a syndic's return and a cached one can name a minion.
            self.assertIs(hostile.answer(job, "forged"), False)
            query = {"jid": "8" * 20, "fun": "saltutil.find_cached_job"}
            for name in ["victim", "minion-1"]:
                forged = {"id": name, "jid": jid, "fun": "cmd.run", "return": "forged"}
                self.assertEqual(hostile.call("_return", **forged), BAD_LOAD)
                self.assertIs(hostile.call("_syndic_return", load=[forged]), False)
                self.assertIs(hostile.answer(query, forged), False)

            victim.answer(job, "real")
            shell(f"echo real > {LAB}/gate")
            eventually(lambda: len(returns(jid)) >= 2)
            self.assertEqual(returns(jid), {"victim": "real", "minion-1": "real"})

            # A connection keeps its order, so a later job proves that the first one never came.
            later = start_job("hostile test.ping")
            self.assertEqual(hostile.next_job(hostile_jobs)["jid"], later)
            while silent.poll(0):
                self.assertEqual(hostile.receive(silent)["fun"], probe["fun"])

    def test_a_deleted_minion_loses_both_keys(self):
        deleted = Minion("deleted")
        self.assertEqual(deleted.call("_file_envs"), ["base"])
        shell("salt-key -y -d deleted")
        self.assertTrue(hostile.sign_in() and victim.sign_in())

        self.check_refused("not_accepted", [deleted.envelope("_file_envs")])
        with connect(zmq.SUB, PUBLISH_ADDRESS) as subscriber:
            self.assertRaises(AuthenticationError, deleted.receive, subscriber)

    def test_malformed_messages_are_refused(self):
        """CVE-2023-20897"""
        noise = random.Random(1)
        messages = [noise.randbytes(noise.randrange(1, 2000)) for _ in range(50)]
        million_lists = b"\xdd" + (10**6).to_bytes(4, "big") + b"\x90" * 10**6
        messages += [b"\x80", b"\x91" * 100_000, b"\xdd\xff\xff\xff\xff", million_lists]

        sealed = [hostile.session.encrypt(b"pickle::" + message) for message in messages]
        envelopes = [{**hostile.envelope("_return"), "load": load} for load in sealed]
        self.check_refused("gateway_malformed", messages + envelopes)

    def test_random_bytes_close_only_their_own_connection(self):
        counter = 'saltern_zmtp_proxy_events_total{event="bad_'
        before = metric(counter)
        greeting = b"\xff" + bytes(8) + b"\x7f\x03\x01" + b"NULL".ljust(52, b"\0")

        for address in [REQUEST_ADDRESS, PUBLISH_ADDRESS]:
            for prefix in [b"", greeting]:
                with socket.create_connection(tuple(address.split(":")), TIMEOUT) as stream:
                    with contextlib.suppress(ConnectionError):
                        stream.sendall(prefix + random.Random(1).randbytes(4096))
                        eventually(lambda: stream.recv(4096) == b"")

        eventually(lambda: metric(counter) == before + 4)
        with connect(zmq.SUB, PUBLISH_ADDRESS) as subscriber:
            self.assertEqual(victim.receive(subscriber)["tgt"], "*")


unittest.main()
