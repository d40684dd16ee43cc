"""`salt.runner.RunnerClient`, which calls runners on the masters."""
import fnmatch
import logging
import time
import uuid

from . import config
from ._api import PAUSE_SECONDS, Api
from ._arguments import refuse, split
from .exceptions import SaltClientTimeout, SaltRunnerError

log = logging.getLogger(__name__)

# The keys of a call with which Salt authenticates or dispatches it.
RESERVED_KEYS = ("eauth", "username", "password", "token", "client")


class RunnerClient:
    """A client of the masters in SALTERN_SERVER, or else of the master on this machine."""

    def __init__(self, opts=None):
        self.opts = config.with_defaults(opts)
        self._api = Api()

    def cmd(self, fun, arg=None, pub_data=None, kwarg=None, print_event=False, full_return=False):
        """Calls the runner `fun`, waits for it, and returns its result."""
        refuse({"pub_data": pub_data or None}, pub_data=None)
        refuse({"print_event": print_event}, print_event=False)
        result = self._run(_call(fun, arg, kwarg), None)
        return result if full_return else result["return"]

    def cmd_sync(self, low, timeout=None):
        """Works like `cmd` for a dict with `fun`, and with `arg`, `kwarg` or plain keywords."""
        keywords = dict(low)
        refuse({key: low[key] for key in RESERVED_KEYS if key in low})
        fun = keywords.pop("fun")
        arg = keywords.pop("arg", None)
        keywords.update(keywords.pop("kwarg", None) or {})
        return self._run(_call(fun, arg, keywords), timeout)["return"]

    def get_docs(self, arg=None):
        """Returns the description of each built-in runner that `arg` selects.

        `arg` is a glob with `*`, the name of a runner or of its module, or None for all runners.
        """
        docs = self.cmd("doc.runner")
        patterns = [arg, f"{arg.rstrip('.')}.*"] if arg else ["*"]
        names = {name for pattern in patterns for name in fnmatch.filter(docs, pattern)}
        return {name: docs[name] for name in sorted(names)}

    def _run(self, call, timeout):
        # Repeating the request with its id waits for the call that it has started.
        request_id = uuid.uuid4().hex
        started = time.monotonic()
        while True:
            response = self._api.post("/v1/runners", call, request_id, written="true")
            if not response["running"]:
                break
            if timeout is not None and time.monotonic() - started >= timeout:
                raise SaltClientTimeout(
                    f"{call['function']} is still running after {timeout} s; get its result with "
                    f"`salt-run jobs.lookup_jid {response['jid']}`"
                )
            time.sleep(PAUSE_SECONDS)

        result = {"fun": f"runner.{call['function']}", "jid": response.get("jid"), "success": True}
        while True:
            if response.get("errors") and response["value"] is None:
                raise SaltRunnerError("\n".join(response["errors"]))
            for message in response.get("warnings", []) + response.get("errors", []):
                log.warning("%s", message)

            result["return"] = _merge(result.get("return"), response["value"])
            result["success"] &= response["retcode"] == 0
            if not response.get("next"):
                return result
            response = self._api.post("/v1/runners", response["next"])


def _call(fun, arg, kwarg):
    """Builds the body of `POST /v1/runners`. The master parses the texts in `arg`."""
    arguments, keywords = split(arg, kwarg)
    return {"function": fun, "arguments": arguments, "keywords": keywords}


def _merge(value, page):
    """Returns `value` with the next `page` of a job's returns merged into it."""
    if not (isinstance(value, dict) and isinstance(page, dict)):
        return page
    return {**value, **{key: _merge(value.get(key), entry) for key, entry in page.items()}}
