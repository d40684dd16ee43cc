"""Salt's Python clients, for custom modules under either provider.

`client.py`, `runner.py` and `_arguments.py` are links to the files of `saltern-client`, so a script
and a runner get the same results. The other files replace that package's connection and settings.
"""

from .. import runtime
from . import client
from ._api import parse_keywords, runner_function
from ._arguments import split
from .config import options
from .runner import RunnerClient

__all__ = ["Caller", "LocalClient", "RunnerClient", "WheelClient", "get_local_client", "options"]


class LocalClient(client.LocalClient):
    """Opens jobs for the caller of a runner. The arguments about a connection have no effect."""

    def __init__(self, c_path=None, mopts=None, **_connection):
        if runtime.provider.runners is None:
            raise runtime.Unavailable(
                "only a runner can use Salt's LocalClient; move this code into _runners, or "
                "open the job with a reaction or an orchestration"
            )
        super().__init__(c_path, mopts)


def get_local_client(c_path=None, mopts=None, **_connection):
    """Returns a new LocalClient."""
    return LocalClient(c_path, mopts)


class WheelClient:
    """Calls the wheel functions that only read."""

    def __init__(self, opts=None):
        self.opts = opts or options()

    def cmd(self, fun, arg=None, pub_data=None, kwarg=None, print_event=False, full_return=False):
        arguments, keywords = parse_keywords(fun, *split(arg, kwarg))
        result = runtime.provider.ask("saltutil.wheel", fun, *arguments, **keywords)
        return result if full_return else result["return"]

    def call_func(self, fun, **keywords):
        return self.cmd(fun, kwarg=keywords)


class Caller:
    """Calls the execution functions of this process, which are those in a module's `__salt__`."""

    def __init__(self, c_path=None, mopts=None):
        self.opts = mopts or options()
        self.functions = runtime.provider.functions
        # Scripts reach the functions as `caller.sminion.functions`.
        self.sminion = self

    def cmd(self, fun, *arguments, **keywords):
        return self.functions[fun](*arguments, **keywords)

    function = cmd


def execute(
    tgt, fun, arg=(), timeout=None, tgt_type="glob", ret="", jid="", kwarg=None, full_return=False
):
    """Implements the runner `salt.execute` within another runner."""
    return LocalClient().cmd(
        tgt, fun, arg, timeout or None, tgt_type, ret, jid, full_return, kwarg, expect_minions=False
    )


def call_on_master(fun, *arguments, **keywords):
    """Implements the runner `salt.cmd` without Salt."""
    if keywords.pop("with_pillar", False):
        raise runtime.Unavailable("salt.cmd has no pillar on a master; remove with_pillar")
    return Caller().cmd(fun, *arguments, **keywords)


def built_in_runner(name):
    """Returns the function for `name`, a runner that the master implements or refuses."""
    return execute if name == "salt.execute" else runner_function(name)
