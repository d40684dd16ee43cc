"""Writes the configuration of Saltern's daemons from the one that a test has written for Salt.

The tests of installations get theirs from `saltern migrate import`, as a user would. The tests of
modules get a translation of a few keys.
"""

import functools
import json
import pathlib
import re
import tempfile

import yaml

from . import identity, programs

# The options with which Salt's test suite watches its own daemons.
TEST_MACHINERY = re.compile("pytest|log_|engines$|master_tops$|returner_dirs$|extension_modules$")

# The directories of a state tree that hold Python modules.
PYTHON_DIRECTORIES = """
    _beacons _engines _executors _grains _modules _output _proxy _renderers _returners _sdb
    _serializers _states _utils
""".split()

# Whether the daemons are configured by `saltern migrate import`.
is_imported = False


def read_yaml(path):
    return yaml.load(pathlib.Path(path).read_text(), yaml.CSafeLoader) or {}


def port_of(config):
    """Returns the port of the master that a daemon or a command with this configuration uses."""
    return config.get("master_port" if config.get("__role") == "minion" else "ret_port")


def directory_of(config):
    """Returns the directory of a daemon. Several tests give their daemons the same id."""
    directory = pathlib.Path("/var/lib/suite", f"{config['id']}-{port_of(config)}")
    directory.mkdir(parents=True, exist_ok=True)
    return directory


def write_master_config(config, master):
    directory = directory_of(config)
    settings = imported_settings(config, "master") if is_imported else translated_master(config)

    # The tests compare the values of external pillar in returns, so they must not be masked.
    for source in settings.get("ext_pillar", []):
        source["secret"] = False
    settings.update(
        id="m1",
        interface=master.address,
        ret_port=master.port,
        data_dir=directory / "data",
        socket=master.socket,
        auth_pam={"socket": identity.SOCKET},
        # The tests publish broken SLS files on purpose.
        sls_check_ignore=["*"],
    )
    if is_imported:
        salt_api = {**master.api, "extra_perms": master.extra_perms}
        settings.update(salt_api=salt_api, pillar_timeout_seconds=60)
    return programs.write_config(directory / "master.yaml", settings)


def write_minion_config(config, master):
    directory = directory_of(config)
    if is_imported:
        settings = {**imported_settings(config, "minion"), "data_dir": directory / "data"}
    else:
        settings = programs.minion_settings(config, directory / "data")
    if master:
        settings.update(master=f"{master.address}:{master.port}", ca_fingerprint=master.fingerprint)
        settings.update(package_inventory=False)
    return programs.write_config(directory / "minion.yaml", settings)


def usable_nodegroups(options):
    """Leaves out the node groups that refer to each other, with which a master does not start."""
    groups = options.get("nodegroups") or {}
    return {name: group for name, group in groups.items() if "_loop_" not in name}


def built_in_ext_pillar(options):
    """Leaves out the sources that are Python modules, which would need the bridge."""
    sources = options.get("ext_pillar", [])
    return [dict(source) for source in sources if "cmd_yaml" in source or "file_tree" in source]


def translated_master(config):
    ignored = [
        f"{parent}{name}{content}"
        for name in PYTHON_DIRECTORIES
        for parent in ("", "*/")
        for content in ("", "/*")
    ]
    return {
        "file_roots": config["file_roots"],
        "pillar_roots": config["pillar_roots"],
        "ext_pillar": built_in_ext_pillar(config),
        "nodegroups": usable_nodegroups(config),
        "file_ignore_glob": ignored,
    }


# --- saltern migrate import ---


def adapt_salt_file(config, role):
    """Edits the test's own file, which `saltern migrate import` and `salt-ssh` read."""
    path = pathlib.Path(config["conf_file"])
    original = read_yaml(path)
    options = {key: value for key, value in original.items() if not TEST_MACHINERY.match(key)}
    if options.get("event_return") == "runtests_noop":
        del options["event_return"]
    if role == "master":
        options.update(ext_pillar=built_in_ext_pillar(options), nodegroups=usable_nodegroups(options))
        # Salt's `saltutil.wheel` needs no permission, because it reads the master's files itself.
        options.setdefault("peer_run", {".*": ["wheel.*"]})

    if options != original:
        path.write_text(yaml.dump(options, Dumper=yaml.CSafeDumper, sort_keys=False))


def imported_directory(config, role):
    """Returns the directory that `saltern migrate import` writes for the test's daemon."""
    adapt_salt_file(config, role)
    source = pathlib.Path(config["conf_file"]).parent
    files = [source / role, *sorted(source.glob(f"{role}.d/*.conf"))]
    return run_import(source, role, tuple(file.read_text() for file in files))


def imported_settings(config, role):
    settings = read_yaml(imported_directory(config, role) / f"{role}.yaml")
    # Only stock minions use this port.
    settings.pop("publish_port", None)
    return settings


def imported_options(options):
    """Returns the directory that the import writes for a master with only these options."""
    return import_text(json.dumps(options, default=programs.to_plain))


@functools.cache
def import_text(text):
    source = pathlib.Path(tempfile.mkdtemp(dir="/run"))
    (source / "master").write_text(text)
    return run_import(source, "master", text)


@functools.cache
def run_import(source, role, _contents):
    """Runs `saltern migrate import`, unless it has already converted these contents."""
    output = pathlib.Path(tempfile.mkdtemp(dir="/run"))
    words = ["saltern", "migrate", "import", source, "--role", role, "--output-dir", output]
    result = programs.quietly(words)
    assert (output / f"{role}.yaml").exists(), f"the import wrote no file: {result.stderr}"
    return output
