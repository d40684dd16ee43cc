"""Prints the signatures of stock Salt's functions, for jepsen/tests/stock/signatures.rs.

Run it with the Python of a Salt. Standard input is a JSON list of [DIRECTORY, FUNCTION], such as
["modules", "cmd.run"]. The output has one item for each: the list of the function's parameters, or
null if this Salt does not have the function.
"""

import importlib
import importlib.util
import inspect
import json
import sys
import warnings

# The source files of the modules whose file has another name. If a module has several providers,
# the file is the one whose signatures Saltern follows.
FILES = {
    "modules.cmd": "cmdmod",
    "modules.group": "groupadd",
    "modules.ini": "ini_manage",
    "modules.log": "logmod",
    "modules.lvm": "linux_lvm",
    "modules.pkg": "aptpkg",
    "modules.random": "mod_random",
    "modules.service": "systemd_service",
    "modules.shadow": "linux_shadow",
    "modules.sys": "sysmod",
    "modules.sysctl": "linux_sysctl",
    "modules.user": "useradd",
    "states.debconf": "debconfmod",
    "states.ini": "ini_manage",
    "states.pip": "pip_state",
    "states.salt": "saltmod",
    "states.virtualenv": "virtualenv_mod",
}

# The files that add functions to another file's module, by the beginning of those functions' names.
ADDITIONS = {
    "apache.a2": "deb_apache",
    "apache.check_": "deb_apache",
    "postgres.cluster_": "deb_postgres",
}


def parameters_of(directory, name):
    """Returns the parameters of the function `name`, or None if it does not exist."""
    module_name, function_name = name.split(".")
    file = FILES.get(f"{directory}.{module_name}", module_name)
    file = next((added for start, added in ADDITIONS.items() if name.startswith(start)), file)
    path = f"salt.{directory}.{file}"
    if importlib.util.find_spec(path) is None:
        return None

    module = importlib.import_module(path)
    originals = {alias: own for own, alias in getattr(module, "__func_alias__", {}).items()}
    function = getattr(module, originals.get(function_name, function_name), None)
    if not callable(function):
        return None

    return [
        {
            "name": parameter.name,
            "kind": parameter.kind.name,
            "default": None if parameter.default is parameter.empty else repr(parameter.default),
        }
        for parameter in inspect.signature(function).parameters.values()
    ]


warnings.simplefilter("ignore")
json.dump([parameters_of(*function) for function in json.load(sys.stdin)], sys.stdout)
