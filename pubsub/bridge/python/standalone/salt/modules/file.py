"""The `file` functions that inspect a file."""

import os

from salt._saltern import built_in

directory_exists = built_in("file.directory_exists")
file_exists = built_in("file.file_exists")


def seek_read(path, size, offset):
    """Returns at most `size` bytes of a file, from `offset` on."""
    with open(os.path.expanduser(path), "rb") as stream:
        stream.seek(int(offset))
        return stream.read(int(size))
