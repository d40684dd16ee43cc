"""Passes the clients' requests to the master that has started this process, instead of its API.

The master's side is `cluster/automation/src/runners/python_jobs.rs`.
"""

import itertools
import json

from .. import runtime
from .exceptions import AuthorizationError, SaltClientError, SaltInvocationError

# The pause before a client asks again for a runner's result, which is always ready here.
PAUSE_SECONDS = 0
# The exceptions for the API's error codes. Any other code gives a SaltClientError.
EXCEPTIONS = {"forbidden": AuthorizationError, "invalid": SaltInvocationError}

stream_numbers = itertools.count()


class Api:
    """The routes of the API that the clients use. The path of a job begins with /v1/jobs/JID."""

    def post(self, path, body, _request_id=None, **_query):
        if path == "/v1/jobs":
            return ask(open=body)

        name, runners = body["function"], runtime.provider.runners
        function = runner_function(name) if runners is None else runners[name]
        arguments, keywords = parse_keywords(name, body["arguments"], body["keywords"])
        return {"running": False, "retcode": 0, "value": function(*arguments, **keywords)}

    def get(self, path, after=None, **_query):
        return ask(show={"jid": path.split("/")[3], "after": after})

    def events(self, path):
        """Yields the events of a job from its start, and None whenever none arrives for a while."""
        stream = {"jid": path.split("/")[3], "stream": next(stream_numbers)}
        while True:
            yield ask(next_event=stream)


def ask(**request):
    """Sends one `JobRequest`, and returns its result or raises its error."""
    # The answer is text, because the protocol gives a meaning to keys that a minion could return.
    answer = json.loads(runtime.provider.ask("__jobs__", request))
    if "Ok" in answer:
        return answer["Ok"]

    code, message = answer["Err"]
    error = EXCEPTIONS.get(code, SaltClientError)(message)
    error.code = code
    raise error


def runner_function(name):
    """Returns a function that has the master run its built-in runner `name`."""

    def call(*arguments, **keywords):
        keywords = {key: value for key, value in keywords.items() if not key.startswith("__")}
        return runtime.provider.ask("saltutil.runner", name, arg=arguments, kwarg=keywords)

    return call


def parse_keywords(function, arguments, keywords):
    """Returns the arguments and the keywords, read like the words of a command line."""
    # Outside a runner, `saltutil.runner` and `saltutil.wheel` do this themselves.
    if runtime.provider.runners is None:
        return arguments, keywords
    return ask(split_keywords={"function": function, "arguments": arguments, "keywords": keywords})
