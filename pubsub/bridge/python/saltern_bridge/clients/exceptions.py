"""The exceptions of the clients. Modules catch them by their names in `salt.exceptions`."""

from salt.exceptions import (  # noqa: F401
    AuthorizationError,
    SaltClientError,
    SaltClientTimeout,
    SaltInvocationError,
    SaltRunnerError,
)
