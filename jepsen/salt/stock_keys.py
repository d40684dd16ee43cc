"""Prints the configuration keys of the installed Salt, with their defaults, as JSON.

Run it with Salt's Python. The output is pubsub/config-loader/src/salt/stock.json.
"""

import json

from salt import config

# The defaults of these keys depend on the machine.
VOLATILE = {"ipc_write_buffer", "ssh_config_file"}


def plain(value):
    """Converts one of Salt's immutable collections to a dictionary or a list."""
    return dict(value) if hasattr(value, "keys") else list(value)


def section(defaults):
    """Formats one key and its default on each line. Long and volatile defaults become null."""
    lines = []
    for key, value in sorted({**defaults, "user": "root"}.items()):
        text = json.dumps(value, default=plain)
        if key in VOLATILE or len(key) + len(text) > 92:
            text = "null"
        lines.append(f'  "{key}": {text}')
    return ",\n".join(lines)


master, minion = config.DEFAULT_MASTER_OPTS, config.DEFAULT_MINION_OPTS
other = sorted(set(config.VALID_OPTS) - set(master) - set(minion))
print('{"master": {\n' + section(master) + '\n}, "minion": {\n' + section(minion))
print('}, "other": ' + json.dumps(other, indent=2) + "}")
