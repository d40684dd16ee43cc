"""Helpers that open, create and remove files."""

import contextlib
import os

from salt.utils import stringutils


def fopen(file, mode="r", buffering=-1, encoding=None, errors=None, newline=None, **options):
    """Opens a file as `open` does, but text is UTF-8 and keeps its line endings by default."""
    if file in (0, 1, 2):
        raise TypeError(f"{file} is not a permitted file descriptor")
    if "b" not in mode:
        encoding = encoding or "utf-8"
        newline = newline or ""
    return open(file, mode, buffering, encoding, errors, newline, **options)


@contextlib.contextmanager
def flopen(file, mode="r", *args, **options):
    """Opens and locks a file for a `with` block. Readers share the lock, and writers do not."""
    import fcntl

    def open_intact(path, flags):
        return os.open(path, flags & ~os.O_TRUNC, 0o666)

    with fopen(file, mode, *args, opener=open_intact, **options) as stream:
        fcntl.flock(stream, fcntl.LOCK_EX if stream.writable() else fcntl.LOCK_SH)

        # Emptying the file before the lock is held would disturb the previous holder.
        if "w" in mode:
            stream.truncate(0)
        yield stream


@contextlib.contextmanager
def fpopen(*args, uid=None, gid=None, mode=None, **options):
    """Opens a file for a `with` block, and first gives it this owner and these permissions."""
    with fopen(*args, **options) as stream:
        owner = [-1 if number is None else number for number in (uid, gid)]
        if owner != [-1, -1]:
            os.fchown(stream.fileno(), *owner)
        if mode is not None:
            os.fchmod(stream.fileno(), mode)
        yield stream


def mkstemp(suffix=None, prefix="__salt.tmp.", dir=None, text=False, close_fd=True):
    """Creates a private file. Returns its path, or without `close_fd` its descriptor and path."""
    import tempfile

    descriptor, path = tempfile.mkstemp(suffix, prefix, dir, text)
    if close_fd:
        os.close(descriptor)
    return path if close_fd else (descriptor, path)


def rename(src, dst):
    """Renames a file, and replaces any file at `dst`."""
    os.replace(src, dst)


def remove(path):
    """Removes a file if it exists."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)


def safe_rm(tgt):
    """Removes a file, and ignores any failure."""
    with contextlib.suppress(OSError):
        os.unlink(tgt)


def rm_rf(path):
    """Removes a file, a link or a whole directory. Fails if there is none."""
    import shutil

    is_directory = os.path.isdir(path) and not os.path.islink(path)
    (shutil.rmtree if is_directory else os.unlink)(path)


def is_empty(filename):
    """Returns whether a file exists and has no content."""
    return os.path.exists(filename) and os.path.getsize(filename) == 0


def is_binary(path):
    """Returns whether `path` is a readable file that does not begin with text."""
    if not os.path.isfile(path) or not os.access(path, os.R_OK):
        return False
    with open(path, "rb") as stream:
        return stringutils.is_binary(stream.read(2048))


def normalize_mode(mode):
    """Returns permissions such as `644` or `"0o644"` as `"0644"`. `None` stays `None`."""
    if mode is None:
        return None
    return str(mode).strip("'\"").lstrip("0o").rjust(4, "0")


def get_umask():
    """Returns the umask of the process."""
    mask = os.umask(0o077)
    os.umask(mask)
    return mask


@contextlib.contextmanager
def set_umask(mask):
    """Sets the umask for a `with` block. `None` keeps the current one."""
    with contextlib.ExitStack() as afterwards:
        if mask is not None:
            afterwards.callback(os.umask, os.umask(mask))
        yield
