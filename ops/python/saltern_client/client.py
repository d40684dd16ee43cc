"""`salt.client.LocalClient`, which runs functions on minions.

The methods have the parameters of Salt's, in the same order, and return the same shapes.
"""
import logging
import re
import time
import urllib.parse

from . import config
from ._api import Api
from ._arguments import WRITTEN_KEYWORD, refuse, split
from .exceptions import SaltClientError, SaltInvocationError

log = logging.getLogger(__name__)

# The values of `tgt_type` that have another name in the API.
TARGET_KINDS = {
    "pcre": "regex",
    "grain_pcre": "grain_regex",
    "pillar_pcre": "pillar_regex",
    "ipcidr": "subnet",
}
# A word that a command line may take as something other than this text.
TYPED_WORD = re.compile(r"""[-+.]?\d|[\[{'"]|(true|false|yes|no|on|off|none|null|~)$""", re.I)
# No return has a higher ordinal, so the page after it lists only the missing minions.
ORDINAL_MAX = 2**32 - 1


class LocalClient:
    """A client of the masters in SALTERN_SERVER, or else of the master on this machine."""

    def __init__(self, c_path=config.DEFAULT_PATH, mopts=None, **kwargs):
        refuse(kwargs, auto_reconnect=True, skip_perm_errors=False, io_loop=None, listen=False)
        self.opts = config.with_defaults(mopts or config.client_config(c_path))
        self._api = Api()

    def __enter__(self):
        return self

    def __exit__(self, *_exception):
        self.destroy()

    def destroy(self):
        """Does nothing, because no connection stays open between calls."""

    def cmd(self, tgt, fun, arg=(), timeout=None, tgt_type="glob", ret="", jid="",
            full_return=False, kwarg=None, *, expect_minions=True, **kwargs):
        """Runs `fun`, and returns the result of each targeted minion by its id."""
        job = self._submit(_request(tgt, fun, arg, tgt_type, ret, kwarg, jid=jid, **kwargs))
        return dict(self._results(job, timeout, full_return, expect_minions))

    def cmd_subset(self, tgt, fun, arg=(), tgt_type="glob", ret="", kwarg=None, subset=3, *,
                   full_return=False, timeout=None, **kwargs):
        """Works like `cmd`, on `subset` matching minions that are picked at random."""
        subset = kwargs.pop("sub", subset)
        job = self._submit(_request(tgt, fun, arg, tgt_type, ret, kwarg, **kwargs), subset=subset)
        return dict(self._results(job, timeout, full_return))

    def cmd_batch(self, tgt, fun, arg=(), tgt_type="glob", ret="", kwarg=None, batch="10%", *,
                  batch_wait=0, failhard=False, timeout=None, **kwargs):
        """Runs `fun` on `batch` minions at a time, and yields `{id: result}` for each."""
        batch = {"size": str(batch), "wait_ms": int(float(batch_wait) * 1000), "failhard": failhard}
        job = self._submit(_request(tgt, fun, arg, tgt_type, ret, kwarg, **kwargs), batch=batch)
        for minion, result in self._results(job, timeout):
            yield {minion: result}

    def cmd_iter(self, tgt, fun, arg=(), timeout=None, tgt_type="glob", ret="", kwarg=None, *,
                 expect_minions=False, yield_pub_data=False, **kwargs):
        """Runs `fun`, and yields `{id: {"ret", "retcode", "jid"}}` as each minion returns."""
        job = self.run_job(tgt, fun, arg, tgt_type, ret, kwarg=kwarg, **kwargs)
        if yield_pub_data or not job:
            yield job
        if job:
            yield from self.get_iter_returns(
                job["jid"], job["minions"], timeout, expect_minions=expect_minions
            )

    def cmd_async(self, tgt, fun, arg=(), tgt_type="glob", ret="", jid="", kwarg=None, **kwargs):
        """Starts `fun`, and returns the job's id, or 0 if no minion matches."""
        job = self.run_job(tgt, fun, arg, tgt_type, ret, jid=jid, kwarg=kwarg, **kwargs)
        return job.get("jid", 0)

    def run_job(self, tgt, fun, arg=(), tgt_type="glob", ret="", timeout=None, jid="", kwarg=None,
                listen=False, **kwargs):
        """Starts `fun`, and returns `{"jid", "minions"}`, or `{}` if no minion matches.

        The returns can be read afterwards with either value of `listen`.
        """
        refuse({"timeout": timeout}, timeout=None)
        return self._submit(_request(tgt, fun, arg, tgt_type, ret, kwarg, jid=jid, **kwargs))

    def get_iter_returns(self, jid, minions, timeout=None, *, expect_minions=False):
        """Yields the past and future returns of `minions` for a job, as `cmd_iter` does."""
        minions = [minions] if isinstance(minions, str) else minions
        for minion, full in self._follow(str(jid), minions, timeout):
            if full is not None or expect_minions:
                yield {minion: full or {"failed": True}}

    def get_cli_returns(self, jid, minions, timeout=None):
        """Works like `get_iter_returns`, and leaves out the minions that do not return."""
        return self.get_iter_returns(jid, minions, timeout, expect_minions=False)

    def get_cache_returns(self, jid):
        """Returns `{id: {"ret": result}}` for the minions that have returned, without waiting."""
        try:
            job = self._api.get(_job_path(jid), consistent="true")
        except SaltClientError as error:
            if error.code == "not_found":
                return {}
            raise
        return {minion: {"ret": view["return"]} for minion, view in job["returns"].items()}

    def _submit(self, request, **options):
        try:
            job = self._api.post("/v1/jobs", {**request, **options})
        except SaltClientError as error:
            if error.code != "no_match":
                raise
            log.warning("%s", error)
            return {}

        for notice in job.get("notices", ()):
            log.warning("%s", notice)
        unmatched = [each["minion"] for each in job.get("unmatched", ())]
        return {"jid": job["jid"], "minions": job["targeted"] + unmatched}

    def _results(self, job, timeout, full_return=False, expect_minions=True):
        """Yields each minion of `job` with the value that `cmd` returns for it."""
        if not job:
            return
        text = f"Minion did not return. [No response]\nRun `saltern job why {job['jid']}`."

        for minion, full in self._follow(job["jid"], job["minions"], timeout):
            if full is None and not expect_minions:
                yield minion, False
                continue
            full = full or {"out": "no_return", "ret": text, "retcode": 1}
            yield minion, full if full_return else full["ret"]

    def _follow(self, jid, minions, timeout):
        """Yields each of `minions` once, with its full return, or with None if it has none."""
        timeout = float(self.opts["timeout"] if timeout is None else timeout)
        pending = set(minions)
        is_over = False

        # After a failover, the new stream repeats the job's events from the beginning.
        while pending and not is_over:
            last_progress = time.monotonic()
            for event in self._api.events(f"{_job_path(jid)}/events"):
                if event is None:
                    if self._expects_returns(jid, pending):
                        last_progress = time.monotonic()
                    else:
                        is_over = time.monotonic() - last_progress >= timeout
                elif event["event"] == "done":
                    is_over = True
                elif event["event"] == "return" and event["minion"] in pending:
                    pending.remove(event["minion"])
                    full = {"ret": event["return"], "retcode": event["retcode"], "jid": jid}
                    yield event["minion"], full
                    last_progress = time.monotonic()

                if is_over or not pending:
                    break

        for minion in sorted(pending):
            yield minion, None

    def _expects_returns(self, jid, pending):
        """Returns whether one of the minions in `pending` is worth waiting for."""
        job = self._api.get(_job_path(jid), after=ORDINAL_MAX)
        missing = {each["minion"]: each for each in job["missing"]}
        is_paused = (job.get("batch") or {}).get("paused")

        for minion in pending.intersection(job["minions"]):
            status = missing.get(minion)
            # Without a status, the minion's return is already on its way through the stream.
            if status is None or status.get("reboot_remaining_ms"):
                return True
            if status["state"] == "held" and not is_paused:
                return True
            if status["state"] in ("waiting", "accepted") and status.get("presence") == "connected":
                return True
        return False


def get_local_client(c_path=config.DEFAULT_PATH, mopts=None, **kwargs):
    """Returns a new LocalClient."""
    return LocalClient(c_path, mopts, **kwargs)


def _job_path(jid):
    return "/v1/jobs/" + urllib.parse.quote(str(jid), safe="")


def _request(tgt, fun, arg, tgt_type, ret, kwarg, delimiter=None, **unsupported):
    """Builds the body of `POST /v1/jobs`."""
    refuse(unsupported, jid="")
    if not isinstance(fun, str):
        raise SaltInvocationError(f"cannot run {fun!r} as one job; call one function at a time")
    if tgt_type == "list" and not isinstance(tgt, str):
        tgt = ",".join(tgt)

    kind = TARGET_KINDS.get(tgt_type, tgt_type)
    request = {
        "target": {"kind": kind, "expression": tgt, "delimiter": delimiter},
        "function": fun,
        "returners": ret.split(",") if ret else [],
    }

    arguments, keywords = split(arg, kwarg)
    texts = [each for each in arguments if isinstance(each, str)]
    written = next(filter(None, map(WRITTEN_KEYWORD.match, texts)), None)
    if written is None:
        return {**request, "arguments": arguments, "keywords": keywords}

    # The value in `name=value` is YAML. Only the master can parse that, as a whole command line.
    if keywords or texts != arguments or any(map(TYPED_WORD.match, texts)):
        raise SaltInvocationError(
            f"cannot combine the text `{written[1]}=…` in `arg` with `kwarg` or with values that "
            "are not plain text; move it to `kwarg`"
        )
    return {**request, "raw_arguments": texts}
