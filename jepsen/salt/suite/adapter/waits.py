"""Gives a test enough time on a shared machine, but ends the waits that cannot succeed."""

import sys
import time

import pytest

import outcomes

from . import cluster, record

TEST_TIMEOUT_SECONDS = 400
# The time for which a test that can no longer pass waits for an event.
FAILED_WAIT_SECONDS = 5


def pytest_collection_modifyitems(items):
    # A flaky test is not repeated, because each attempt would be recorded.
    for item in items:
        item.own_markers[:] = [
            marker for marker in item.own_markers if not marker.name.startswith(("timeout", "flaky"))
        ]
        item.add_marker(pytest.mark.timeout(TEST_TIMEOUT_SECONDS), append=False)
        item.add_marker(pytest.mark.async_timeout(seconds=TEST_TIMEOUT_SECONDS), append=False)


def was_refused():
    """Returns whether Saltern has refused a call of the running test, which then cannot pass."""
    calls = [call for call in record.current.calls if call["phase"] == "call"]
    return record.current.phase == "call" and any(
        outcomes.REFUSAL.search(call["output"]) for call in calls
    )


def install():
    from saltfactories.plugins.event_listener import EventListener

    stock_sleep = time.sleep
    stock_wait = EventListener.wait_for_events

    def sleep(seconds):
        if "/test_" in sys._getframe(1).f_code.co_filename and was_refused():
            raise TimeoutError("the test waits for the effect of a call that Saltern has refused")
        stock_sleep(seconds)

    def wait_for_events(self, patterns, timeout=30, after_time=None):
        # Only masters have events. A pattern begins with the id of a daemon.
        masters = {master.factory.id for master in cluster.masters.values()}
        is_possible = all(daemon in masters for daemon, _ in patterns)
        if record.current.failures or was_refused() or not is_possible:
            timeout = min(timeout, FAILED_WAIT_SECONDS)
        return stock_wait(self, patterns, timeout, after_time)

    time.sleep = sleep
    EventListener.wait_for_events = wait_for_events
