"""Iterators over text and files."""


def split(orig, sep=None):
    """Yields the parts of a text as `str.split` does, but no empty part at the end."""
    parts = orig.split(sep)
    yield from parts if parts and parts[-1] else parts[:-1]


def read_file(fh_, chunk_size=1048576):
    """Yields the content of an open file or of a path in chunks, and closes the file."""
    with fh_ if hasattr(fh_, "read") else open(fh_, "rb") as stream:
        yield from iter(lambda: stream.read(chunk_size) or None, None)


def fnmatch_multiple(candidates, pattern):
    """Returns the first string among `candidates` that matches a glob, or `None`."""
    from fnmatch import fnmatch

    names = (name for name in candidates or () if isinstance(name, str))
    return next((name for name in names if fnmatch(name, pattern)), None)
