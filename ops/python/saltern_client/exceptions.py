"""The exceptions of `salt.exceptions` that scripts catch around a client's calls."""


class SaltException(Exception):
    """The base of all other exceptions. `code` is the API's error code, if there is one."""

    def __init__(self, message="", code=None):
        super().__init__(message)
        self.message = self.strerror = message
        self.code = code


class SaltClientError(SaltException):
    """A request has failed. If `code` is "unknown", it may have taken effect nevertheless."""


class SaltInvocationError(SaltException, TypeError):
    """An argument is invalid or not supported."""


class AuthenticationError(SaltException):
    """The token is missing, wrong or expired."""


class AuthorizationError(SaltException):
    """The caller lacks a permission."""


class SaltRunnerError(SaltException):
    """A runner has failed."""


class CommandExecutionError(SaltException):
    """A function has failed. Only scripts raise this; the clients return a minion's failure."""


class SaltClientTimeout(SaltException):
    """A runner has not finished in time. It continues on the masters."""


EauthAuthenticationError = TokenAuthenticationError = AuthenticationError
SaltReqTimeoutError = SaltClientTimeout
