"""Helpers for the configuration of a beacon, which is a list of mappings."""


def list_to_dict(config):
    """Returns all options in one mapping."""
    return {name: value for entry in config for name, value in entry.items()}


def remove_hidden_options(config, whitelist):
    """Removes the options that begin with `_` and are not in `whitelist`, and returns `config`."""
    config[:] = [
        entry
        for entry in config
        if all(name in whitelist or not name.startswith("_") for name in entry)
    ]
    return config
