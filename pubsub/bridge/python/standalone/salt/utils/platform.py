"""Questions about the kind of host."""

import os
import sys


def is_aarch64():
    return os.uname().machine in ("aarch64", "arm64")


def is_proxy():
    """Returns `False`, because Saltern has no proxy minions."""
    return False


def _runs_on(system):
    """Returns a function that says whether Python was built for `system`."""
    return lambda: sys.platform.startswith(system)


is_aix = _runs_on("aix")
is_darwin = _runs_on("darwin")
is_freebsd = _runs_on("freebsd")
is_linux = _runs_on("linux")
is_netbsd = _runs_on("netbsd")
is_openbsd = _runs_on("openbsd")
is_sunos = _runs_on("sunos")
is_windows = _runs_on("win")
