"""The directories, the provider and the errors that all parts of the process share."""

import os
import traceback

# The directory with the Python files that the caller has written.
LIBRARY = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
# This process's private directory. It holds LIBRARY, Salt's cache and the tree's custom modules.
HOME = os.path.dirname(LIBRARY)
# The id under which runners and reactions run.
MASTER_ID = "saltern_master"
# The remedy for anything that only stock Salt has.
INSTALL_SALT = "install Salt and set `salt_bridge: true`"

# The provider that answers this process's requests.
provider = None


class Unavailable(Exception):
    """An error for a feature that the provider lacks. The message gives the reason."""


def create(path):
    """Opens a new binary file, and creates its directory if necessary."""
    os.makedirs(os.path.dirname(path), exist_ok=True)
    return open(path, "wb")


def place_of(error):
    """Returns " (FILE:LINE)" for the innermost frame in the tree's own Python, or else ""."""
    frames = traceback.extract_tb(error.__traceback__)
    own = [one for one in frames if one.filename.startswith((HOME + "/own/", HOME + "/sls/"))]
    return with_tree_paths(f" ({own[-1].filename}:{own[-1].lineno})") if own else ""


def describe(error):
    """Formats an exception, with its place in the tree's own Python."""
    text = str(error) if isinstance(error, Unavailable) else f"{type(error).__name__}: {error}"
    return with_tree_paths(text) + place_of(error)


def with_tree_paths(text):
    """Replaces this process's temporary paths in `text` with paths in the state tree."""
    return text.replace(HOME + "/own/", "_").replace(HOME + "/sls/", "").replace(HOME, "(cachedir)")
