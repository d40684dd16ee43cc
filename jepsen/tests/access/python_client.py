"""Tests of ops/python, which python.rs runs with pytest and testinfra against three masters.

The tests run in order, because the last ones kill the leader and stop a minion.
"""
import os
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import salt.client
import salt.config
import salt.runner
import testinfra
from salt import exceptions

LAB = Path(os.environ["LAB"])
MINIONS = ["minion-1", "minion-2"]
SOCKETS = os.environ["SALTERN_SERVER"].split(",")
WAIT_SECONDS = 120


def local():
    return salt.client.get_local_client(mopts={"timeout": WAIT_SECONDS})


def runner():
    return salt.runner.RunnerClient(salt.config.master_config("/etc/salt/master"))


@pytest.fixture
def over_https(monkeypatch):
    """Uses the leader first, with a token that is limited to the modules cmd and test."""
    monkeypatch.setenv("SALTERN_SERVER", os.environ["URLS"])
    monkeypatch.setenv("SALTERN_CA_FILE", str(LAB / "master-1/data/ca.pem"))
    monkeypatch.setenv("SALTERN_TOKEN_FILE", str(LAB / "token"))


def test_testinfra_inspects_a_host(host):
    assert host.file("/etc/passwd").contains("^root:")
    assert not host.file(str(LAB / "absent")).exists
    assert host.user("root").uid == 0
    assert host.salt("grains.get", ["id"]) == host.backend.host

    result = host.run("A=1 env | grep ^A=; echo two >&2; exit 3")
    assert (result.stdout, result.stderr, result.rc) == ("A=1", "two", 3)


def test_results_have_the_shapes_of_salt():
    client = local()
    assert client.cmd(MINIONS, "test.ping", tgt_type="list") == dict.fromkeys(MINIONS, True)
    assert client.cmd(".*2", "test.echo", ["1"], tgt_type="pcre") == {"minion-2": "1"}
    assert client.cmd("minion-1", "cmd.run", ["pwd", "cwd=/etc"]) == {"minion-1": "/etc"}
    assert client.cmd("minion-1", "cmd.run", ["pwd"], kwarg={"cwd": "/etc"}) == {"minion-1": "/etc"}
    assert client.cmd("minion-1", "cmd.run", ["exit 3"], full_return=True)["minion-1"]["retcode"]
    assert client.cmd("absent", "test.ping") == {}
    assert client.cmd_async("absent", "test.ping") == 0
    assert list(client.cmd_subset("*", "test.ping", subset=1).values()) == [True]

    job, result = client.cmd_iter("minion-1", "test.ping", yield_pub_data=True)
    jid = job["jid"]
    assert result == {"minion-1": {"ret": True, "retcode": 0, "jid": jid}}
    assert list(client.get_cli_returns(jid, job["minions"])) == [result]
    assert client.get_cache_returns(jid) == {"minion-1": {"ret": True}}
    assert runner().cmd("jobs.lookup_jid", [jid]) == {"minion-1": True}


def test_the_master_reads_written_keywords():
    arg = ["1", [2], "a=off", "b={c: 3}"]
    result = local().cmd("minion-1", "test.arg", arg, kwarg={"d": "4"})["minion-1"]
    assert result["args"] == ["1", [2]]
    assert [result["kwargs"][name] for name in ("a", "b", "d")] == [False, {"c": 3}, "4"]

    result = runner().cmd("test.arg", arg, kwarg={"d": "4"})
    assert result == {"args": [1, [2]], "kwargs": {"a": False, "b": {"c": 3}, "d": "4"}}


def test_the_other_methods_have_the_shapes_of_salt(capsys):
    client = local()
    progress, result = client.cmd_cli("minion-1", "test.ping", progress=True, show_jid=True)
    assert progress == {"minion_count": 1, "return_count": 1}
    assert capsys.readouterr().out == f"jid: {result['minion-1']['jid']}\n"
    assert list(client.cmd_cli("absent", "test.ping")) == [{}]

    expected = {"minion-1": {"ret": True, "success": True}}
    assert client.cmd_full_return("minion-1", "test.ping") == expected
    assert client.cmd_full_return("absent", "test.ping") == {}

    (event,) = client.cmd_batch("minion-1", "test.ping", raw=True)
    assert event["tag"] == f"salt/job/{event['data']['jid']}/ret/minion-1"
    assert event["data"]["success"] is True


def test_an_iterator_that_does_not_block_yields_none_meanwhile():
    results = list(local().cmd_iter_no_block("minion-1", "test.sleep", [1]))
    assert None in results
    assert [result["minion-1"]["ret"] for result in results if result] == [True]


def test_a_batch_stops_at_a_failure():
    command = f"echo >> {LAB}/batch; echo failed; false"
    first, second = local().cmd_batch("*", "cmd.run", [command], batch=1, failhard=True)
    assert list(first.values()) == ["failed"]
    assert "did not return" in second.popitem()[1]
    assert (LAB / "batch").read_text() == "\n"


def test_runners_return_their_result_or_raise():
    assert "manage.up" in runner().get_docs("manage")
    assert list(runner().get_docs("manage.up")) == ["manage.up"]
    assert list(runner().cmd("cache.grains", ["tgt=*-2"])) == ["minion-2"]
    assert runner().cmd_sync({"fun": "event.send", "tag": "shop/open", "data": {"a": 1}}) is True
    with pytest.raises(exceptions.SaltRunnerError):
        runner().cmd("http.query", ["http://127.0.0.1:1/"])
    with pytest.raises(exceptions.SaltException, match="absent.function"):
        runner().cmd("absent.function")


def test_unsupported_arguments_are_refused():
    for name, call in {
        "eauth": lambda: local().cmd("*", "test.ping", eauth="pam"),
        "jid": lambda: local().cmd_async("*", "test.ping", jid="1"),
        "range": lambda: local().cmd("*", "test.ping", tgt_type="range"),
        "twice": lambda: local().cmd("*", "test.arg", ["a=1"], kwarg={"a": 2}),
        "one function": lambda: local().cmd("*", ["test.ping"], [[]]),
        "/srv/master": lambda: salt.client.LocalClient("/srv/master"),
        "sock_dir": lambda: salt.runner.RunnerClient({"sock_dir": "/run"}),
    }.items():
        with pytest.raises(exceptions.SaltInvocationError, match=name):
            call()


def test_the_token_and_the_ca_are_checked(over_https, monkeypatch):
    for servers in (os.environ["URLS"], SOCKETS[0]):
        monkeypatch.setenv("SALTERN_SERVER", servers)
        with pytest.raises(exceptions.AuthorizationError):
            local().cmd("*", "grains.items")

        with monkeypatch.context() as other:
            other.setenv("SALTERN_CA_FILE", str(LAB / "own.crt"))
            with pytest.raises(exceptions.SaltException, match="CERTIFICATE_VERIFY_FAILED|CA"):
                local().cmd("*", "test.ping")

    monkeypatch.delenv("SALTERN_TOKEN_FILE")
    monkeypatch.setenv("SALTERN_TOKEN", "wrong")
    with pytest.raises(exceptions.AuthenticationError):
        local().cmd("*", "test.ping")


def test_a_lost_response_does_not_start_a_second_job(monkeypatch):
    def lose_response(listener):
        with listener.accept()[0] as client, socket.socket(socket.AF_UNIX) as master:
            master.connect(SOCKETS[0].replace("unix://", ""))
            while part := client.recv(4096):
                master.sendall(part)
                if part.endswith(b"}"):
                    return master.recv(4096).decode()

    monkeypatch.setenv("SALTERN_SERVER", f"{LAB}/lossy,{SOCKETS[1]}")
    with socket.socket(socket.AF_UNIX) as listener, ThreadPoolExecutor() as pool:
        listener.settimeout(WAIT_SECONDS)
        listener.bind(str(LAB / "lossy"))
        listener.listen()
        lost = pool.submit(lose_response, listener)
        assert local().cmd_async("*", "test.ping") in lost.result()


def test_testinfra_outlasts_the_leader(over_https):
    host = testinfra.get_host("salt://minion-1")
    host.backend._client = local()

    # The command itself kills the master through which it was started.
    command = f"echo >> {LAB}/runs; kill -9 {os.environ['LEADER_PID']} && echo killed"
    assert host.check_output(command) == "killed"
    assert host.file(str(LAB / "runs")).size == 1
    assert local().cmd("*", "test.ping") == dict.fromkeys(MINIONS, True)


def test_the_timeout_applies_only_to_a_minion_that_is_not_running_the_job():
    os.kill(int(os.environ["MINION_2_PID"]), signal.SIGKILL)
    deadline = time.monotonic() + WAIT_SECONDS
    while runner().cmd("manage.up") != ["minion-1"]:
        assert time.monotonic() < deadline
        time.sleep(0.2)

    results = local().cmd("*", "test.sleep", [4], timeout=1)
    assert results["minion-1"] is True
    assert results["minion-2"].startswith("Minion did not return.")

    (result,) = local().cmd_cli("minion-2", "test.ping", timeout=1)
    assert result["minion-2"]["out"] == "no_return"
    assert list(local().cmd_full_return("*", "test.ping", timeout=1)) == ["minion-1"]
