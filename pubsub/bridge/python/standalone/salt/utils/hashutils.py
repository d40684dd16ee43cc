"""Base64, and hexadecimal digests of text, bytes and files."""

import base64

from salt.utils import data
from salt.utils.itertools import read_file
from salt.utils.stringutils import to_bytes


def base64_b64encode(instr):
    """Returns `instr` as one line of Base64."""
    return base64.b64encode(to_bytes(instr)).decode()


def base64_b64decode(instr):
    """Returns the decoded text, or bytes if they are not UTF-8."""
    return data.decode(base64.b64decode(to_bytes(instr)), keep=True)


def get_hash(path, form="sha256", chunk_size=65536):
    """Returns the digest of a file. Raises `ValueError` if `form` names no algorithm."""
    with open(path, "rb") as stream:
        return _digest(form, read_file(stream, chunk_size))


def md5_digest(instr):
    return _digest("md5", [instr])


def sha1_digest(instr):
    return _digest("sha1", [instr])


def sha256_digest(instr):
    return _digest("sha256", [instr])


def sha512_digest(instr):
    return _digest("sha512", [instr])


def _digest(algorithm, chunks):
    import hashlib

    state = hashlib.new(algorithm)
    for chunk in chunks:
        state.update(to_bytes(chunk))
    return state.hexdigest()
