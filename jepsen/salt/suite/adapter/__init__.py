"""A pytest plugin that points Salt's own tests at Saltern's programs.

It runs inside the sandbox. With STOCK_SALT=1 it replaces nothing and only records, which shows
whether Salt itself passes a test there. TEST_SET names the set of tests.

    record         writes each test's result, and the programs that it called, as a line of JSON
    assertions     lets a test continue after a failed assertion
    programs       runs Saltern's programs, and turns Python arguments into command lines
    functional     replaces the fixtures `modules`, `states` and `loaders`
    units          replaces the Jinja renderer and the functions that unit tests import
    cluster        replaces the daemons and the command lines of integration tests
    configuration  writes the configuration of those daemons
    identity       checks passwords for the masters
    events         passes the masters' events to the tests
    client         replaces `LocalClient` and the event bus
    repository     generates the git repository that the tests would clone from GitHub

Only the tests of installations use these:

    api            replaces salt-api, and the runner and wheel clients
    definitions    replaces the schedules and beacons of unit tests
    ssh            adapts the fixtures of `salt-ssh`
    tree           hides the Python modules of the standard state tree
    waits          sets the timeouts, and ends the waits that cannot succeed
"""

import os
import pathlib
import subprocess

from . import assertions, repository

STOCK_SALT = os.environ.get("STOCK_SALT") == "1"
INSTALLATIONS = os.environ.get("TEST_SET") == "installations"

pytest_plugins = ["adapter.record"]

# Salt's conftest.py imports the replaced names, so they are replaced before pytest loads it.
assertions.install()
if INSTALLATIONS:
    from . import ssh, waits

    pytest_plugins.append("adapter.waits")
if not STOCK_SALT:
    from . import api, client, cluster, configuration, functional, identity

    functional.install()
    pytest_plugins += ["adapter.cluster", "adapter.units"]
    if INSTALLATIONS:
        pytest_plugins += ["adapter.api", "adapter.ssh", "adapter.tree"]


def pytest_addoption(parser):
    parser.addoption("--only", help="a file with the tests to run, one per line")


def pytest_configure():
    # The tests of subnets need an address that is not a loopback address.
    subprocess.run("ip address add 192.0.2.1/24 dev lo".split(), check=True)
    if INSTALLATIONS:
        ssh.prepare_sandbox()
    if STOCK_SALT:
        return

    identity.install()
    cluster.install()
    client.install()
    if INSTALLATIONS:
        configuration.is_imported = True
        client.install_event_bus()
        api.install()
        waits.install()


def pytest_collection_modifyitems(config, items):
    if only := config.getoption("--only"):
        wanted = set(pathlib.Path(only).read_text().splitlines())
        items[:] = [item for item in items if item.nodeid.removeprefix("tests/") in wanted]

    for module in {item.module for item in items if hasattr(item.module, "TEST_REPO")}:
        repository.substitute(module)

    # The tests of grains wait for an event of Salt's minion. Saltern's calls need no such wait.
    for plugin in config.pluginmanager.get_plugins():
        if not STOCK_SALT and "PillarRefreshComplete" in dir(plugin):
            plugin.PillarRefreshComplete.__call__ = lambda *_, **__: None

    # These tests need the network only for packages, which the sandbox has in a local repository.
    for item in items:
        if "test_pkg.py" in item.nodeid:
            item.own_markers[:] = [
                marker for marker in item.own_markers if marker.name != "requires_network"
            ]
