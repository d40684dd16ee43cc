"""The client for runners."""

from saltern_bridge.clients import RunnerClient  # noqa: F401
