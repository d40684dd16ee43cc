"""The exceptions that custom modules raise and catch."""


class SaltException(Exception):
    """The base of all these exceptions. Its text is also in `message` and `strerror`."""

    def __init__(self, message=""):
        self.message = self.strerror = str(message)
        super().__init__(self.message)


class CommandExecutionError(SaltException):
    """The failure of a function. The data in `info` is appended to the text."""

    def __init__(self, message="", info=None):
        self.error = str(message)
        self.info = info
        super().__init__(_with_details(self.error, info))

        if isinstance(info, dict):
            info = {key: value for key, value in info.items() if key != "changes"}
        self.strerror_without_changes = _with_details(self.error, info)


class SaltRenderError(SaltException):
    """The failure of a renderer. The text shows the lines of `buf` around `line_num`."""

    def __init__(self, message, line_num=None, buf="", marker="    <" + "=" * 22, trace=None):
        from salt.utils.stringutils import get_context

        self.error = message
        self.line_num = line_num
        self.buffer = buf
        self.context = get_context(buf, line_num, marker=marker) if buf and line_num else ""

        traceback = f"\n{trace}\n" if trace else ""
        place = f"; line {line_num}\n\n{self.context}" if self.context else ""
        super().__init__(f"{message}{traceback}{place}")


class SaltClientTimeout(SaltException):
    """The end of a client's wait for the job `jid`, which may still be running."""

    def __init__(self, message, jid=None):
        super().__init__(message)
        self.jid = jid


class SaltInvocationError(SaltException, TypeError):
    """A call with wrong arguments."""


class ArgumentValueError(CommandExecutionError):
    """An argument with a wrong value."""


class CheckError(CommandExecutionError):
    """A failed check."""


class InvalidConfigError(CommandExecutionError):
    """A mistake in the settings of a module."""


class AuthenticationError(SaltException):
    """A failure to prove an identity."""


class AuthorizationError(SaltException):
    """A missing permission."""


class CommandNotFoundError(SaltException):
    """A missing program."""


class MinionError(SaltException):
    """A failure on a minion."""


class SaltClientError(SaltException):
    """A failure to start a job."""


class SaltCloudException(SaltException):
    """A failure of a cloud provider."""


class SaltCloudConfigError(SaltCloudException):
    """A mistake in the settings of a cloud provider."""


class SaltConfigurationError(SaltException):
    """A mistake in the configuration of a master or a minion."""


class SaltReqTimeoutError(SaltException):
    """A request that a master did not answer in time."""


class SaltRunnerError(SaltException):
    """The failure of a runner."""


class TemplateError(SaltException):
    """An error that a template raises on purpose."""


class TimedProcTimeoutError(SaltException):
    """A process that did not exit in time."""


class TimeoutError(SaltException):
    """An operation that did not finish in time."""


def _with_details(message, details):
    """Returns `message`, followed by an outline of `details` if there are any."""
    if not details:
        return message
    if message:
        message += " " if message.endswith((".", "?", "!")) else ". "
    outline = "\n".join(_outline(details)).rstrip()
    return f"{message}Additional info follows:\n\n{outline}"


def _outline(value, indent="", bullet=""):
    """Yields the lines with which the outputter `nested` shows `value`."""
    if isinstance(value, dict):
        if indent:
            yield indent + "-" * 10
        for key in sorted(value, key=str):
            yield f"{indent}{key}:"
            yield from _outline(value[key], indent + "    ")
    elif isinstance(value, (list, tuple)):
        for item in value:
            if isinstance(item, (dict, list, tuple)):
                yield indent + "|_"
                yield from _outline(item, indent + "  ")
            else:
                yield from _outline(item, indent, "- ")
    else:
        for line in str(value).splitlines():
            yield indent + bullet + line
            bullet = " " * len(bullet)
