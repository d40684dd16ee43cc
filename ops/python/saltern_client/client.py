"""`salt.client.LocalClient`, which runs functions on minions.

The methods have the parameters of Salt's, in the same order, and return the same shapes.
"""
import logging
import queue
import threading
import time
import urllib.parse

from . import config
from ._api import Api
from ._arguments import refuse, split
from .exceptions import SaltClientError, SaltInvocationError

log = logging.getLogger(__name__)

# The values of `tgt_type` that have another name in the API.
TARGET_KINDS = {
    "pcre": "regex",
    "grain_pcre": "grain_regex",
    "pillar_pcre": "pillar_regex",
    "ipcidr": "subnet",
}
# The time for which `cmd_iter_no_block` waits for a return before it yields None.
POLL_SECONDS = 0.01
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
                  batch_wait=0, failhard=False, timeout=None, raw=False, **kwargs):
        """Runs `fun` on `batch` minions at a time, and yields `{id: result}` for each.

        With `raw`, it yields the event of each return instead.
        """
        batch = {"size": str(batch), "wait_ms": int(float(batch_wait) * 1000), "failhard": failhard}
        job = self._submit(_request(tgt, fun, arg, tgt_type, ret, kwarg, **kwargs), batch=batch)
        if not job:
            return

        jid = job["jid"]
        for minion, event in self._follow(jid, job["minions"], timeout):
            event = event or _no_return(jid)
            if not raw:
                yield {minion: event["return"]}
                continue
            data = {key: event[key] for key in ("return", "retcode", "success")}
            data.update(id=minion, jid=jid, fun=fun)
            yield {"tag": f"salt/job/{jid}/ret/{minion}", "data": data}

    def cmd_cli(self, tgt, fun, arg=(), timeout=None, tgt_type="glob", ret="", verbose=False,
                kwarg=None, progress=False, *, show_timeout=False, show_jid=False,
                expect_minions=True, **kwargs):
        """Works like `cmd_iter`, and yields a text for each minion that does not return."""
        job = self.run_job(tgt, fun, arg, tgt_type, ret, kwarg=kwarg, **kwargs)
        if not job:
            yield job
            return
        _print_jid(job["jid"], verbose, show_jid)

        results = self._results(job, timeout, full_return=True)
        for count, (minion, full) in enumerate(results, 1):
            has_returned = full.get("out") != "no_return"
            if has_returned and progress:
                yield {"minion_count": len(job["minions"]), "return_count": count}
            if has_returned or expect_minions or verbose or show_timeout:
                yield {minion: full}

    def cmd_full_return(self, tgt, fun, arg=(), timeout=None, tgt_type="glob", ret="",
                        verbose=False, kwarg=None, **kwargs):
        """Runs `fun`, and returns `{id: {"ret", "success"}}` for the minions that return.

        With `verbose`, the other minions have an entry too.
        """
        job = self.run_job(tgt, fun, arg, tgt_type, ret, kwarg=kwarg, **kwargs)
        if not job:
            return {}
        _print_jid(job["jid"], verbose, show_jid=False)

        results = {}
        for minion, event in self._follow(job["jid"], job["minions"], timeout):
            if event:
                results[minion] = {"ret": event["return"], "success": event["success"]}
            elif verbose:
                results[minion] = {"out": "no_return", "ret": "Minion did not return"}
        return results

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

    def cmd_iter_no_block(self, tgt, fun, arg=(), timeout=None, tgt_type="glob", ret="", kwarg=None,
                          show_jid=False, verbose=False, *, expect_minions=False, **kwargs):
        """Works like `cmd_iter`, and yields None while no return is ready.

        Each return has its `jid`, whatever `show_jid` and `verbose` are.
        """
        job = self.run_job(tgt, fun, arg, tgt_type, ret, kwarg=kwarg, **kwargs)
        if not job:
            yield job
            return
        yield from _without_blocking(self.get_iter_returns(
            job["jid"], job["minions"], timeout, expect_minions=expect_minions
        ))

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
        for minion, event in self._follow(str(jid), minions, timeout):
            if event:
                yield {minion: _full_return(str(jid), event)}
            elif expect_minions:
                yield {minion: {"failed": True}}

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
        # The value in `name=value` is YAML, which only the master can parse.
        is_written = any(isinstance(each, str) and "=" in each for each in request["arguments"])
        query = {"written": "true"} if is_written else {}
        try:
            job = self._api.post("/v1/jobs", {**request, **options}, **query)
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

        jid = job["jid"]
        for minion, event in self._follow(jid, job["minions"], timeout):
            if event:
                full = _full_return(jid, event)
            elif expect_minions:
                full = {"out": "no_return", "ret": _no_return(jid)["return"], "retcode": 1}
            else:
                yield minion, False
                continue
            yield minion, full if full_return else full["ret"]

    def _follow(self, jid, minions, timeout):
        """Yields each of `minions` once, with the event of its return, or else with None."""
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
                    yield event["minion"], event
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


def _full_return(jid, event):
    return {"ret": event["return"], "retcode": event["retcode"], "jid": jid}


def _no_return(jid):
    """Returns the fields that stand in for the return of a silent minion."""
    text = f"Minion did not return. [No response]\nRun `saltern job why {jid}`."
    return {"return": text, "retcode": 1, "success": False}


def _print_jid(jid, verbose, show_jid):
    if verbose:
        heading = f"Executing job with jid {jid}"
        print(f"{heading}\n{'-' * len(heading)}\n")
    elif show_jid:
        print(f"jid: {jid}")


def _without_blocking(items):
    """Reads `items` in another thread and yields them. Yields None while no item is ready."""
    ready = queue.Queue()

    def drain():
        try:
            for item in items:
                ready.put(item)
            ready.put(StopIteration())
        except Exception as error:
            ready.put(error)

    threading.Thread(target=drain, name="saltern-returns", daemon=True).start()
    while True:
        try:
            item = ready.get(timeout=POLL_SECONDS)
        except queue.Empty:
            item = None
        if isinstance(item, StopIteration):
            return
        if isinstance(item, Exception):
            raise item
        yield item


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
    arguments, keywords = split(arg, kwarg)
    return {
        "target": {"kind": kind, "expression": tgt, "delimiter": delimiter},
        "function": fun,
        "arguments": arguments,
        "keywords": keywords,
        "returners": ret.split(",") if ret else [],
    }
