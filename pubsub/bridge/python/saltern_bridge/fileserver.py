"""Serves `salt://` files to stock Salt."""

import functools
import os


class LeftOutDirectory(str):
    """A path that the masters have left out, in a list of directories. It equals each path in it.

    Salt's code chooses a source by looking for its path in that list, in several places and partly
    without the loader. It thus chooses a source that may lie here, and then fails to read it.
    """

    __hash__ = str.__hash__

    def __eq__(self, other):
        return isinstance(other, str) and f"{other}/".startswith(f"{self}/")

    def __ne__(self, other):
        return not self == other


class Files:
    """A replacement for Salt's file server that forwards requests to the caller.

    Each public method implements one of Salt's file server commands.
    """

    def __init__(self, wire, environments, inputs):
        self.wire, self.environments, self.inputs = wire, environments, inputs
        self.path = functools.lru_cache(None)(
            lambda saltenv, path: wire.ask("file", environment=saltenv, path=path)
        )

    def send(self, load, **_options):
        command = getattr(self, load["cmd"].lstrip("_"), None)
        return command(**load) if command else {}

    def close(self):
        pass

    def file_envs(self, **_):
        return self.environments

    def file_list(self, saltenv, prefix="", **_):
        return [path for path in self._list(saltenv, prefix) if not path.endswith("/")]

    def dir_list(self, saltenv, prefix="", **_):
        paths = self._list(saltenv, prefix)
        published = [os.path.dirname(path) for path in paths if path.endswith("/")]
        return published + [LeftOutDirectory(path) for path in self._left_out(paths)]

    def file_list_emptydirs(self, saltenv, prefix="", **_):
        parents = {os.path.dirname(path.rstrip("/")) for path in self._list(saltenv, prefix)}
        return [path for path in self.dir_list(saltenv, prefix) if path not in parents]

    def file_find(self, saltenv, path, **_):
        found = self._find(saltenv, path)
        return (
            {"path": found, "rel": path, "stat": list(os.stat(found))}
            if found
            else {"path": "", "rel": ""}
        )

    def file_hash(self, saltenv, path, **_):
        import salt.utils.hashutils

        if not (found := self._find(saltenv, path)):
            return ""
        digest = salt.utils.hashutils.get_hash(found, "sha256")
        # Salt requests the hash of every file that it is about to use.
        self.inputs.add(f"{path} {digest}")
        return {"hsum": digest, "hash_type": "sha256"}

    def serve_file(self, saltenv, path, loc, **_):
        if not (found := self._find(saltenv, path)):
            return {"data": b"", "dest": ""}
        with open(found, "rb") as file:
            file.seek(loc)
            return {"data": file.read(1 << 20), "dest": path.lstrip("|/")}

    def _find(self, saltenv, path):
        # A leading `|` marks a path that has no query string.
        return self.path(saltenv, os.path.normpath(path.lstrip("|/")))

    def _list(self, saltenv, prefix):
        paths = self.wire.ask("list", environment=saltenv)

        # `file.recurse`, whose prefix ends with a slash, would delete what the list lacks.
        if prefix.endswith("/"):
            directory = prefix.lstrip("/")
            for path in self._left_out(paths):
                if f"{path}/".startswith(directory) or directory.startswith(f"{path}/"):
                    raise OSError(f"{path} is not published; run `saltern doctor`")
        return [path for path in paths if path.startswith(prefix.strip("/"))]

    def _left_out(self, paths):
        # `*.sls` stands for the content of a path that the masters have left out.
        return [os.path.dirname(path) for path in paths if path.endswith("/*.sls")]
