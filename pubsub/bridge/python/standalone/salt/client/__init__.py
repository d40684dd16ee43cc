"""The clients for execution functions, on minions and in this process."""

from saltern_bridge.clients import Caller, LocalClient, get_local_client  # noqa: F401
