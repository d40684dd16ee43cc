"""The functions of `salt.config` that give scripts the options for a client. No file is read."""
from ._arguments import refuse
from .exceptions import SaltInvocationError

DEFAULT_PATH = "/etc/salt/master"


def master_config(path=DEFAULT_PATH):
    """Returns the default options. Another path is refused, because it may mean another master."""
    if str(path) != DEFAULT_PATH:
        raise SaltInvocationError(
            f"saltern-client does not read {path}; pass {DEFAULT_PATH}, and name the masters in "
            "SALTERN_SERVER"
        )
    return {"timeout": 5, "quiet": True}


client_config = master_config


def with_defaults(opts):
    """Returns `opts` with the defaults filled in. Raises if an option is not supported."""
    defaults = master_config()
    opts = {**defaults, **(opts or {})}
    refuse({name: value for name, value in opts.items() if name != "timeout"}, quiet=True)
    return opts
