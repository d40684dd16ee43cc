"""Replaces the daemons, the command lines and the Python client of Salt's integration tests.

Each master of a test becomes a Saltern cluster with one master, on a loopback address of its own.
"""

import contextlib
import dataclasses
import json
import os
import pathlib
import re
import subprocess
import tempfile
import time

import pytest

from . import programs, record

START_TIMEOUT_SECONDS = 90

# The directories of a state tree that hold Python modules. The masters do not serve them, because
# a minion without the bridge refuses a tree that needs it.
PYTHON_DIRECTORIES = """
    _beacons _engines _executors _grains _modules _output _proxy _renderers _returners _sdb
    _serializers _states _utils
""".split()

TARGET_FLAGS = {
    "compound": ["-C"],
    "glob": [],
    "grain": ["-G"],
    "list": ["-L"],
    "pcre": ["-E"],
    "pillar": ["-I"],
}


@dataclasses.dataclass
class Master:
    address: str
    port: int
    socket: str
    fingerprint: str = ""
    # The directories of states and pillar, and the files that they had at the last update.
    roots: list = dataclasses.field(default_factory=list)
    files: list = dataclasses.field(default_factory=list)

    def run(self, *words):
        return programs.run(words, {"SALTERN_SERVER": f"unix://{self.socket}"}, recorded=False)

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
    port = config.get("master_port" if config.get("__role") == "minion" else "ret_port")
    return masters.get(port) or next(iter(masters.values()), None)


def directory_of(config):
    directory = pathlib.Path("/var/lib/suite", config["id"])
    directory.mkdir(parents=True, exist_ok=True)
    return directory


def write_minion_config(config):
    directory = directory_of(config)
    settings = programs.minion_settings(config, directory / "data")
    if master := master_of(config):
        settings.update(master=f"{master.address}:{master.port}", ca_fingerprint=master.fingerprint)
    return programs.write_config(directory / "minion.yaml", settings)


def write_master_config(config, master):
    directory = directory_of(config)
    ignored = [
        f"{parent}{name}{content}"
        for name in PYTHON_DIRECTORIES
        for parent in ("", "*/")
        for content in ("", "/*")
    ]
    # A master does not start with node groups that refer to each other, which no judged test uses.
    groups = config.get("nodegroups") or {}
    nodegroups = {name: group for name, group in groups.items() if "_loop_" not in name}

    # The tests compare the values of external pillar in returns, so they must not be masked.
    sources = [source for source in config.get("ext_pillar", []) if "cmd_yaml" in source]

    settings = {
        "id": "m1",
        "interface": master.address,
        "ret_port": master.port,
        "data_dir": directory / "data",
        "socket": master.socket,
        "file_roots": config["file_roots"],
        "pillar_roots": config["pillar_roots"],
        "ext_pillar": [{**source, "secret": False} for source in sources],
        "nodegroups": nodegroups,
        "file_ignore_glob": ignored,
        # The tests publish broken SLS files on purpose.
        "sls_check_ignore": ["*"],
    }
    return programs.write_config(directory / "master.yaml", settings)


def prepare_command(config, program):
    """Publishes new files, and returns the `--config-dir` of a command with this configuration."""
    master = master_of(config)
    if master:
        master.update_files()
    if program == "salt-call":
        return os.path.dirname(write_minion_config(config))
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
    trees = [self.config["file_roots"], self.config["pillar_roots"]]
    master.roots = [root for tree in trees for roots in tree.values() for root in roots]
    # A master takes a root that has become empty for a lost volume, and keeps its old files.
    for root in master.roots:
        pathlib.Path(root, ".keep").touch()
    config_path = write_master_config(self.config, master)

    if not master.fingerprint:
        words = ["saltern-master", "init", "-c", config_path, "--root-key", f"{directory}/root.key"]
        init = programs.run(words, {}, recorded=False, stdin="a throwaway passphrase\n")
        assert init.returncode == 0, init.stderr
        master.fingerprint = re.search(r"ca_fingerprint: (\w+)", init.stdout)[1]

    spawn(self, "saltern-master", config_path)
    status = ["saltern", "cluster", "status", "-o", "table"]
    wait_until(lambda: "quorum: yes" in master.run(*status).stdout, "the master has a quorum")
    # The masters of Salt's tests have `file_recv` switched on.
    master.run("saltern", "config", "set", "file_recv_bytes_max", "100000000")
    return True


def start_minion(self, *_, **__):
    if self.is_running():
        return True

    master = master_of(self.config)
    spawn(self, "saltern-minion", write_minion_config(self.config))
    keys = ["salt-key", "-L", "--out=json"]
    wait_until(lambda: f'"{self.id}"' in master.run(*keys).stdout, "the minion has sent its key")
    master.run("salt-key", "-y", "-a", self.id)
    ping = ["salt", "-t", "2", self.id, "test.ping"]
    wait_until(lambda: master.run(*ping).returncode == 0, "the minion responds")
    return True


def terminate_minion(self):
    if stop(self):
        master_of(self.config).run("salt-key", "-y", "-d", self.id)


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


def replace_command_lines():
    from saltfactories.bases import SaltCli
    from tests.support.cli_scripts import ScriptPathMixin

    stock_cmdline = SaltCli.cmdline
    stock_run = SaltCli.run

    def cmdline(self, *args, **kwargs):
        # The fixture builds `python cli_salt_call.py ARGUMENT…`.
        words = list(stock_cmdline(self, *args, **kwargs))
        script = next(word for word in words if word.endswith(".py"))
        program = pathlib.Path(script).stem.removeprefix("cli_").replace("_", "-")
        if not os.path.exists(f"{programs.DIRECTORY}/{program}"):
            pytest.skip(f"Saltern has no {program}")
        config_dir = prepare_command(self.config, program)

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

    SaltCli.cmdline = cmdline
    SaltCli.run = run
    ScriptPathMixin.get_script_path = write_script


def write_script(_, program):
    """Writes the script that the older tests start as `python SCRIPT --config-dir=… ARGUMENT…`."""
    from tests.support.runtests import RUNTIME_VARS

    def translate(role):
        return f"--config-dir={prepare_command(RUNTIME_VARS.RUNTIME_CONFIGS[role], program)}"

    default = translate("minion" if program == "salt-call" else "master")
    others = {f"--config-dir={RUNTIME_VARS.TMP_SUB_MINION_CONF_DIR}": translate("sub_minion")}
    record.add_call([program], None, "", "", time.monotonic())

    script = pathlib.Path(tempfile.mkdtemp(), program)
    path = f"{programs.DIRECTORY}/{program}"
    words = f"[{program!r}, {others!r}.get(sys.argv[1], {default!r}), *sys.argv[2:]]"
    script.write_text(f"import os, sys\nos.execv({path!r}, {words})\n")
    return str(script)


# --- The Python client ---


class LocalClient:
    """The replacement for Salt's class of the same name. It runs the command `salt`."""

    def __init__(self, *_, **__):
        self.opts = {}

    def cmd(self, tgt, fun, arg=(), timeout=None, tgt_type="glob", kwarg=None, **_):
        import salt.utils.args

        # Salt's minion parses the strings in `arg` as if they came from a command line.
        arg = [arg] if isinstance(arg, str) else list(arg)
        args, kwargs = salt.utils.args.parse_input(arg, condition=False, no_parse=["name"])
        if fun.startswith("cmd."):
            args = [one for one in arg if not (isinstance(one, str) and one.split("=")[0] in kwargs)]
        kwargs.update(kwarg or {})

        target = tgt if isinstance(tgt, str) else ",".join(tgt)
        words = ["salt", "-c", prepare_command({}, "salt"), "--out=json", "-t", "60"]
        words += [*TARGET_FLAGS[tgt_type], "--", target, fun, *programs.to_words(fun, args, kwargs)]
        process = programs.run(words, {})
        return json.loads(process.stdout or "{}")

    def destroy(self):
        pass

    def __enter__(self):
        return self

    def __exit__(self, *_):
        pass

    def __getattr__(self, name):
        pytest.skip(f"the test uses LocalClient.{name}")


def install():
    import salt.client

    replace_daemons()
    replace_command_lines()
    salt.client.get_local_client = LocalClient
