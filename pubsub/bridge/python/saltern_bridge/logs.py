"""The handlers for what modules log."""

import contextlib
import logging

from .values import shorten

# A module can log endlessly in a loop. The first lines are kept, because they are the most useful.
LOG_LINES_MAX, LOG_CHARS_MAX = 200, 20000


class Log(logging.Handler):
    """A log handler that collects the messages logged during a request."""

    def __init__(self):
        super().__init__()
        self.lines = []

    def emit(self, record):
        if len(self.lines) < LOG_LINES_MAX:
            # A log call with wrong arguments must not fail the state.
            with contextlib.suppress(Exception):
                self.lines.append(
                    [record.levelname.lower(), shorten(self.format(record), LOG_CHARS_MAX)]
                )


class LoggedErrors(logging.Handler):
    """A log handler that keeps the first error."""

    def __init__(self):
        super().__init__(logging.ERROR)
        self.first = None

    def emit(self, record):
        if self.first is None:
            self.first = str(record.msg)
            with contextlib.suppress(Exception):
                self.first = record.getMessage()


class Progress:
    """A replacement for a runner's progress events, which writes them to the master's log."""

    def fire_event(self, data, tag="progress"):
        logging.warning("%s: %s", tag, data)
