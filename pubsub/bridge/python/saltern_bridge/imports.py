"""Makes `import salt` find the small package, and records what a module needs beyond it.

A *lack* is something that a module would have under Salt, and does not have here. Salt treats a
module that cannot be imported as absent. After a lack, that would silently change what a template
or a grain does, so lacks have to be told apart from other errors.
"""

import importlib
import sys
import traceback
import types
from importlib.machinery import PathFinder, SourceFileLoader

from .runtime import HOME, INSTALL_SALT, LIBRARY, describe, place_of

# The libraries that Salt's packages include, and that modules therefore take for granted.
LIBRARIES_OF_SALT = frozenset(
    "certifi cryptography dateutil distro gnupg jinja2 jmespath looseversion markupsafe msgpack "
    "OpenSSL packaging psutil requests tornado urllib3 yaml zmq".split()
)

# The dotted names of the parts of Salt and of its libraries that were not found, the newest last.
# Each has the tree's file that asked for it, or None.
lacks = {}


def install():
    """Routes the imports of `salt` to the small package, even if Salt is installed."""
    if PackageFinder not in sys.meta_path:
        sys.meta_path.insert(0, PackageFinder)
        sys.meta_path.append(MissingLibraries)


def advice_for(lack):
    """Returns the message for a dotted name that is missing here."""
    if lack in LIBRARIES_OF_SALT:
        return (
            f"{sys.executable} lacks the library {lack}, which Salt includes; install it for that "
            f"Python, or {INSTALL_SALT}"
        )
    return f"{lack} is not available without Salt; {INSTALL_SALT}"


def lack_behind(error):
    """Returns the lack that has caused the exception `error`, or None."""
    if not (lacks and isinstance(error, (ImportError, AttributeError))):
        return None
    # `from a import b` replaces our exception with one that names only `b`.
    newest = list(lacks)[-1]
    return newest if newest.rpartition(".")[2] in str(error) else None


def explain(error):
    """Formats an exception, with the remedy if a lack has caused it."""
    lack = lack_behind(error)
    return advice_for(lack) + place_of(error) if lack else describe(error)


def record(lack):
    files = (frame.f_code.co_filename for frame, _ in traceback.walk_stack(sys._getframe()))
    lacks.pop(lack, None)
    lacks[lack] = next((file for file in files if file.startswith(HOME + "/own/")), None)


class PackageModule(types.ModuleType):
    """A module of the small package, whose submodules are imported when they are first used.

    Many custom modules use a part of Salt without importing it, because Salt has done that already.
    """

    def __getattr__(self, attribute):
        if attribute.startswith("__"):
            raise AttributeError(attribute)

        name = f"{self.__name__}.{attribute}"
        if "__path__" in vars(self) and PathFinder.find_spec(name, self.__path__):
            return importlib.import_module(name)
        record(name)
        raise AttributeError(advice_for(name))


class PackageLoader(SourceFileLoader):
    def create_module(self, spec):
        return PackageModule(spec.name)


class PackageFinder:
    """The first of Python's finders, which answers for `salt` and everything in it."""

    @staticmethod
    def find_spec(name, path=None, target=None):
        if name.partition(".")[0] != "salt":
            return None

        spec = PathFinder.find_spec(name, path or [LIBRARY + "/standalone"])
        if spec is None:
            record(name)
            raise ModuleNotFoundError(advice_for(name), name=name)
        spec.loader = PackageLoader(name, spec.origin)
        return spec


class MissingLibraries:
    """The last of Python's finders, which only notices the libraries that no other has found."""

    @staticmethod
    def find_spec(name, path=None, target=None):
        if name in LIBRARIES_OF_SALT:
            record(name)
