"""Starts programs so that none outlives an interrupted run."""

import contextlib
import subprocess
from collections.abc import Iterator, Sequence


@contextlib.contextmanager
def running(arguments: Sequence[str], **options) -> Iterator[subprocess.Popen]:
    """Runs a program during a `with` block, and then waits for it. `options` are Popen's.

    If the block ends with an exception, such as that of Ctrl-C, the program is asked to stop.
    """
    with subprocess.Popen(arguments, **options) as process:
        try:
            yield process
            process.wait()
        except BaseException:
            process.terminate()
            process.communicate()
            raise


def run(arguments: Sequence[str], **options) -> int:
    """Runs a program to its end, and returns its exit code."""
    with running(arguments, **options) as process:
        return process.wait()
