"""Adapts the fixtures of the tests of `salt-ssh`."""

import contextlib
import json
import os
import pathlib

import pytest

# The cache of `cp` on the host, once it is known.
cache_directory = None


@pytest.hookimpl(tryfirst=True)
def pytest_fixture_setup(fixturedef, request):
    """Finds the cache for the tests of `cp`, which ask functions that are internal to salt-ssh."""
    global cache_directory
    is_cache = fixturedef.argname in ("cachedir", "master_cachedir")
    if not is_cache or "ssh/test_cp" not in fixturedef.baseid:
        return None

    # This also skips the variants for relenv.
    salt_ssh = request.getfixturevalue("salt_ssh_cli_parameterized")
    if cache_directory is None:
        cached = salt_ssh.run("cp.cache_file", "salt://cheese")
        assert cached.returncode == 0, cached
        os.remove(cached.data)
        cache_directory = pathlib.Path(cached.data).parents[2]
    fixturedef.cached_result = (cache_directory, fixturedef.cache_key(request), None)
    return cache_directory


@pytest.fixture(autouse=True)
def master_tops(request):
    """Gives `master_tops` back to the test that expects its states, so that it sees the refusal."""
    if not request.node.nodeid.endswith("ssh/test_state.py::test_state_show_top"):
        yield
        return

    config = request.getfixturevalue("salt_master").config
    request.getfixturevalue("salt_ssh_cli")
    path = pathlib.Path(config["conf_file"]).with_name("master.d") / "tops.conf"
    path.parent.mkdir(exist_ok=True)
    path.write_text(json.dumps({"master_tops": dict(config["master_tops"])}))
    yield
    path.unlink()


def prepare_sandbox():
    """Lets sshd and the fixtures work in the sandbox, for stock Salt too."""
    import salt.utils.relenv
    import tests.support.pytest.helpers as helpers

    def offline(*_, **__):
        raise OSError("the sandbox has no network")

    os.makedirs("/run/sshd", exist_ok=True)
    salt.utils.relenv.gen_relenv = offline
    # This would kill the daemons that the adapter starts during a test.
    helpers.reap_stray_processes = contextlib.nullcontext
