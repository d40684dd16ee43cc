"""Replaces the daemons and the command lines of Salt's integration tests.

Each master of a test becomes a Saltern cluster with one master, on a loopback address of its own.
"""

import contextlib
import dataclasses
import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import time

import pytest

from . import configuration, events, identity, programs, record
from .configuration import directory_of

START_TIMEOUT_SECONDS = 240
COMMAND_TIMEOUT_SECONDS = 150

# The setting `salt_api` of a master, until a test asks for other clients.
API_DEFAULT = {"port": 8000, "disable_ssl": True, "cors_origins": ["https://domain.com"]}

# The flags with which a command names an identity provider.
EAUTH_FLAGS = ["-a", "--auth", "--eauth", "--external-auth"]


@dataclasses.dataclass
class Master:
    address: str
    port: int
    socket: str
    fingerprint: str = ""
    # The directories of states and pillar, and the files that they had at the last update.
    roots: list = dataclasses.field(default_factory=list)
    files: list = dataclasses.field(default_factory=list)
    # The test's fixture for this master, and the ids of its running minions.
    factory: object = None
    minions: list = dataclasses.field(default_factory=list)
    # The setting `salt_api`, and the directory of the access rules that were pushed last.
    api: dict = dataclasses.field(default_factory=API_DEFAULT.copy)
    extra_perms: dict = dataclasses.field(default_factory=dict)
    access: pathlib.Path | None = None
    # The process that watches the events, and the queues that get them.
    watcher: subprocess.Popen | None = None
    subscribers: set = dataclasses.field(default_factory=set)

    @property
    def environment(self):
        return {"SALTERN_SERVER": f"unix://{self.socket}"}

    def run(self, *words):
        return programs.quietly(words, self.environment)

    def configure(self, setting, value):
        result = self.run("saltern", "config", "set", setting, value)
        assert result.returncode == 0, result.stderr

    def has_connected(self, *minions):
        up = json.loads(self.run("salt-run", "manage.up", "--out=json").stdout or "[]")
        return all(minion in up for minion in minions)

    def set_api(self, api):
        """Changes the setting `salt_api`, which needs a restart."""
        if api != self.api:
            self.api = api
            self.restart()

    def import_extra_perms(self):
        """Sets `extra_perms` of `salt_api` to what was imported with the current access rules."""
        settings = configuration.read_yaml(self.access / "master.yaml")
        extra_perms = settings["salt_api"].get("extra_perms", {})
        if extra_perms != self.extra_perms:
            self.extra_perms = extra_perms
            self.restart()

    def restart(self):
        stop(self.factory)
        self.factory.start()
        wait_until(lambda: self.has_connected(*self.minions), "the minions are back")

    def use_provider(self, config, provider):
        """Makes one provider of the test's `external_auth` the provider `pam` of the cluster."""
        identity.accepts_everything = provider == "auto"
        users = config.get("external_auth", {}).get(provider, {})
        if provider == "auto":
            # This provider knows no groups.
            users = {name: rules for name, rules in users.items() if not name.endswith("%")}
        # `saltern migrate import` writes `extra_perms` only for a master that has a salt-api.
        api = {"rest_cherrypy": {"port": self.api["port"]}, "netapi_enable_clients": ["local"]}
        directory = configuration.imported_options({"external_auth": {"pam": users}, **api})
        if directory != self.access:
            self.access = directory
            rules = directory / "access.yaml"
            # `saltern migrate import` writes no file if it has left out every rule.
            if not rules.exists():
                rules.write_text("rules: []")
            self.run("saltern", "access", "push", rules, "--yes")

    def set_minions(self, minions):
        """Notes the running minions. The first one runs what Salt would run on its master."""
        has_changed = minions[:1] != self.minions[:1]
        if configuration.is_imported and has_changed and self.factory.is_running():
            self.configure("orchestration_minion", minions[0] if minions else '""')
        self.minions = minions

    def update_files(self):
        """Publishes what the test has written, instead of waiting until the master notices it."""
        paths = [path for root in self.roots for path in pathlib.Path(root).rglob("*")]
        files = [(path, path.lstat().st_ctime_ns) for path in paths]
        if files != self.files:
            self.files = files
            self.run("saltern", "files", "update")


# The masters, by the port that the tests have configured for them.
masters = {}
# The processes of the daemons, by the `id` of their fixtures.
processes = {}


def master_of(config):
    """Returns the master that a daemon or a command with this configuration talks to, or None."""
    running = (master for master in masters.values() if master.factory.is_running())
    return masters.get(configuration.port_of(config)) or next(running, None)


@pytest.fixture(autouse=True)
def minions_without_history():
    yield
    for data_dir in pathlib.Path("/var/lib/suite").glob("*/data"):
        programs.forget_owed_reactions(data_dir)


def prepare_command(config, program):
    """Publishes new files, and returns the `--config-dir` of a command with this configuration."""
    if program == "salt-ssh":
        # It reads Salt's own configuration, and the files in its roots.
        return os.path.dirname(config["conf_file"])

    master = master_of(config)
    if master:
        master.update_files()
    if program == "salt-call":
        return os.path.dirname(configuration.write_minion_config(config, master))
    if master:
        return os.path.dirname(master.socket)

    # Some tests check a command's arguments without starting a master.
    directory = directory_of(config)
    programs.write_config(directory / "master.yaml", {"socket": directory / "socket"})
    return str(directory)


def wait_until(condition, description):
    deadline = time.monotonic() + START_TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited in vain until {description}")
        time.sleep(0.25)


# --- Daemons ---


class Daemon:
    """The methods that replace those of the fixtures for masters and minions."""

    @property
    def pid(self):
        return processes[id(self)].pid

    def is_running(self):
        return id(self) in processes and processes[id(self)].poll() is None

    @contextlib.contextmanager
    def started(self, *_, **__):
        try:
            self.start()
            yield self
        finally:
            self.terminate()

    @contextlib.contextmanager
    def stopped(self, *_, **__):
        stop(self)
        try:
            yield self
        finally:
            self.start()


def spawn(daemon, program, config_path):
    words = [f"{programs.DIRECTORY}/{program}", "run", "-c", config_path]
    with open(os.environ["DAEMON_LOG"], "a") as log:
        process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    processes[id(daemon)] = process


def stop(daemon):
    """Stops the daemon's process. Returns whether it had one."""
    process = processes.pop(id(daemon), None)
    for master in masters.values():
        if master.factory is daemon and master.watcher:
            master.watcher.terminate()
            master.watcher.wait()
    if process:
        process.terminate()
        process.wait()
    return process is not None


def start_master(self, *_, **__):
    if self.is_running():
        return True

    directory = directory_of(self.config)
    port = self.config["ret_port"]
    new_master = Master(f"127.0.0.{len(masters) + 1}", port, f"{directory}/socket")
    master = masters.setdefault(port, new_master)
    master.factory = self
    trees = [self.config["file_roots"], self.config["pillar_roots"]]
    master.roots = [root for tree in trees for roots in tree.values() for root in roots]
    # A master takes a root that has become empty for a lost volume, and keeps its old files.
    for root in master.roots:
        os.makedirs(root, exist_ok=True)
        pathlib.Path(root, ".keep").touch()
    config_path = configuration.write_master_config(self.config, master)

    is_new = not master.fingerprint
    if is_new:
        words = ["saltern-master", "init", "-c", config_path, "--root-key", f"{directory}/root.key"]
        init = programs.run(words, {}, recorded=False, stdin="a throwaway passphrase\n")
        assert init.returncode == 0, init.stderr
        master.fingerprint = re.search(r"ca_fingerprint: (\w+)", init.stdout)[1]

    spawn(self, "saltern-master", config_path)
    status = ["saltern", "cluster", "status", "-o", "table"]
    wait_for(self, lambda: "quorum: yes" in master.run(*status).stdout, "the master has a quorum")
    master.watcher = events.watch(self, master)
    if is_new:
        set_up_cluster(master, self.config)
    return True


def set_up_cluster(master, config):
    """Takes the steps that are left to an admin after `saltern migrate import`."""
    # The masters of Salt's tests have `file_recv` switched on.
    master.configure("file_recv_bytes_max", "100000000")
    if not configuration.is_imported:
        return

    master.configure("salt_master_id", config["id"])
    master.configure("minion_event_tags", '["salt/test/*"]')
    master.configure("pillar_target_keys", '["monty", "name"]')
    master.update_files()
    automation = configuration.imported_directory(config, "master") / "automation.yaml"
    master.run("saltern", "automation", "push", automation, "--yes", "--force")

    # The tests of this master call `salt.cmd`, which needs a minion, but start none.
    if config["id"] == "runner-master":
        master.factory.salt_minion_daemon("runner-minion").start()


def start_minion(self, *_, **__):
    if self.is_running():
        return True

    master = master_of(self.config)
    master.update_files()
    spawn(self, "saltern-minion", configuration.write_minion_config(self.config, master))
    keys = ["salt-key", "-L", "--out=json"]
    wait_for(self, lambda: f'"{self.id}"' in master.run(*keys).stdout, "the minion has sent its key")
    master.run("salt-key", "-y", "-a", self.id)
    # A ping would be a job, and some tests count the jobs of a new minion.
    wait_for(self, lambda: master.has_connected(self.id), "the minion is connected")
    master.set_minions([*(one for one in master.minions if one != self.id), self.id])
    return True


def wait_for(daemon, condition, description):
    """Waits like `wait_until`, but fails at once if the daemon exits."""
    wait_until(lambda: not daemon.is_running() or condition(), description)
    assert daemon.is_running(), f"{daemon.id} has exited; see {os.environ['DAEMON_LOG']}"


def terminate_minion(self):
    if stop(self):
        master = master_of(self.config)
        master.set_minions([minion for minion in master.minions if minion != self.id])
        master.run("salt-key", "-y", "-d", self.id)


@pytest.hookimpl(tryfirst=True)
def pytest_fixture_setup(fixturedef, request):
    """Stops a real minion for the fixture that would make one up by copying a key file."""
    if fixturedef.argname != "fake_down_minion":
        return None

    factory = request.getfixturevalue("salt_master")
    minion = factory.salt_minion_daemon(request.module.FAKE_DOWN_MINION_ID)
    contexts = contextlib.ExitStack()
    request.addfinalizer(contexts.close)
    contexts.enter_context(minion.started())
    contexts.enter_context(minion.stopped())
    fixturedef.cached_result = (minion.id, fixturedef.cache_key(request), None)
    return minion.id


def replace_daemons():
    from saltfactories.bases import SaltDaemon
    from saltfactories.daemons.master import SaltMaster
    from saltfactories.daemons.minion import SaltMinion

    for fixture in (SaltMaster, SaltMinion):
        for name in ("pid", "is_running", "started", "stopped"):
            setattr(fixture, name, vars(Daemon)[name])
    SaltMaster.start = start_master
    SaltMaster.terminate = stop
    SaltMinion.start = start_minion
    SaltMinion.terminate = terminate_minion
    SaltDaemon.start = lambda *_, **__: pytest.skip("Saltern has no such daemon")


# --- Command lines ---


def program_of(script):
    return pathlib.Path(script).stem.removeprefix("cli_").replace("_", "-")


def replace_command_lines():
    from saltfactories.bases import SaltCli
    from tests.support.cli_scripts import ScriptPathMixin

    stock_cmdline = SaltCli.cmdline
    stock_get_script_path = SaltCli.get_script_path
    stock_run = SaltCli.run

    def cmdline(self, *args, **kwargs):
        # The fixture builds `python cli_salt_call.py ARGUMENT…`.
        words = list(stock_cmdline(self, *args, **kwargs))
        script = next(word for word in words if word.endswith(".py"))
        program = program_of(script)
        if not os.path.exists(f"{programs.DIRECTORY}/{program}"):
            pytest.skip(f"Saltern has no {program}")
        config_dir = prepare_command(self.config, program)
        if program == "salt-ssh" and master_of(self.config):
            self.environ.update(master_of(self.config).environment)
        if any(word.partition("=")[0] in EAUTH_FLAGS for word in words) and "pam" in str(words):
            master_of(self.config).use_provider(self.config, "pam")
        if configuration.is_imported:
            timeout = self.impl._terminal_timeout or 0
            self.impl._terminal_timeout = max(timeout, COMMAND_TIMEOUT_SECONDS)

        command = [f"{programs.DIRECTORY}/{program}"]
        for word in words[words.index(script) + 1 :]:
            is_fixtures = word.startswith("--config-dir=") and word not in args
            command.append(f"--config-dir={config_dir}" if is_fixtures else word)
        return command

    def run(self, *args, **kwargs):
        started = time.monotonic()
        result = stock_run(self, *args, **kwargs)
        words = [os.path.basename(result.cmdline[0]), *result.cmdline[1:]]
        record.add_call(words, result.returncode, result.stdout, result.stderr, started)
        return result

    def get_script_path(self):
        # The fixture's own call has to name Salt's script, which `cmdline` replaces.
        path = stock_get_script_path(self)
        if "/test_" not in sys._getframe(1).f_code.co_filename:
            return path
        program = program_of(path)
        translated = f"--config-dir={prepare_command(self.config, program)}"
        words = {f"--config-dir={self.config_dir}": translated}
        return write_launcher(program, f"[{words!r}.get(word, word) for word in sys.argv[1:]]")

    SaltCli.cmdline = cmdline
    SaltCli.get_script_path = get_script_path
    SaltCli.run = run
    ScriptPathMixin.get_script_path = write_script


def write_script(_, program):
    """Writes the script that the older tests start as `python SCRIPT --config-dir=… ARGUMENT…`."""
    from tests.support.runtests import RUNTIME_VARS

    def translate(role):
        return f"--config-dir={prepare_command(RUNTIME_VARS.RUNTIME_CONFIGS[role], program)}"

    default = translate("minion" if program == "salt-call" else "master")
    others = {f"--config-dir={RUNTIME_VARS.TMP_SUB_MINION_CONF_DIR}": translate("sub_minion")}
    return write_launcher(program, f"[{others!r}.get(sys.argv[1], {default!r}), *sys.argv[2:]]")


def write_launcher(program, arguments):
    """Writes a script that runs the program. `arguments` is a Python expression of `sys.argv`."""
    record.add_call([program], None, "", "", time.monotonic())
    script = pathlib.Path(tempfile.mkdtemp(), program)
    path = f"{programs.DIRECTORY}/{program}"
    script.write_text(f"import os, sys\nos.execv({path!r}, [{program!r}, *{arguments}])\n")
    return str(script)


def install():
    replace_daemons()
    replace_command_lines()
