"""Salt's Python clients over Saltern's API. Importing this package fails beside a real Salt."""
import sys
from importlib.machinery import PathFinder


def _refuse_real_salt():
    """Raises ImportError if Salt can be imported. Its attribute `real_salt` is Salt's spec."""
    specs = [PathFinder.find_spec("salt", [directory]) for directory in sys.path]
    # An editable installation may have a finder of its own.
    specs += [each.find_spec("salt", None) for each in sys.meta_path if hasattr(each, "find_spec")]

    for spec in specs:
        # Our salt.py is no package, and a state tree called `salt` has no __init__.py.
        if spec and spec.submodule_search_locations and spec.has_location:
            error = ImportError(
                f"saltern-client cannot be used beside Salt, which is at {spec.origin}; install "
                "it in a virtual environment without Salt"
            )
            error.real_salt = spec
            raise error


_refuse_real_salt()
