"""The client for wheel functions."""

from saltern_bridge.clients import WheelClient

Wheel = WheelClient
