"""The options of the clients, which are those of this process. No file is read."""

from .. import runtime

DEFAULT_PATH = "/etc/salt/master"


def options(*_arguments, **_keywords):
    """Returns a copy of `__opts__`. It stands in for functions such as `master_config`."""
    return dict(runtime.provider.opts)


client_config = options


def with_defaults(opts):
    """Returns `opts` with the time for which a client waits for an offline minion, in seconds."""
    return {"timeout": 5, **(opts or {})}
