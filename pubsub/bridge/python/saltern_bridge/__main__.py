"""Answers requests until the caller disconnects. The only argument names the provider."""

import os
import sys


def main():
    # Python would reuse stale bytecode if the source's size and mtime in seconds are unchanged.
    sys.dont_write_bytecode = True
    # Programs that states start must not inherit this variable.
    os.environ.pop("PYTHONHASHSEED", None)

    # Import this package, and then hide its directories from the tree's modules.
    package = os.path.dirname(os.path.realpath(__file__))
    others = [directory for directory in sys.path if os.path.realpath(directory) != package]
    sys.path[:] = [os.path.dirname(package)]
    __import__("saltern_bridge")
    sys.path[:] = others

    if sys.argv.pop() == "salt":
        from saltern_bridge.stock import Stock as Provider
    else:
        from saltern_bridge.standalone import Standalone as Provider
    from saltern_bridge.wire import Wire

    Provider(Wire()).serve()


if __name__ == "__main__":
    try:
        main()
    finally:
        # Skip exit handlers, because those of libraries may hang.
        os._exit(1)
