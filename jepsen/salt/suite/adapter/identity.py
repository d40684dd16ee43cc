"""A stand-in for saslauthd, through which the masters check passwords.

Salt's tests use the providers `pam` and `auto`. Saltern has no `auto`, which accepts every
password, so the adapter calls it `pam` and tells this server to accept everything.
"""

import ctypes
import pathlib
import socketserver
import struct
import threading

SOCKET = "/run/saslauthd.socket"

accepts_everything = False


class Saslauthd(socketserver.StreamRequestHandler):
    def handle(self):
        user, password, _service, _realm = [self.read_field() for _ in range(4)]
        is_accepted = accepts_everything or has_password(user, password)
        self.wfile.write(b"\0\2OK" if is_accepted else b"\0\2NO")

    def read_field(self):
        (length,) = struct.unpack(">H", self.rfile.read(2))
        return self.rfile.read(length)


def has_password(user, password):
    """Returns whether /etc/shadow has this password for the user."""
    crypt = ctypes.CDLL("libcrypt.so.1").crypt
    crypt.restype = ctypes.c_char_p
    entries = [line.split(b":") for line in pathlib.Path("/etc/shadow").read_bytes().splitlines()]
    return any(name == user and crypt(password, hashed) == hashed for name, hashed, *_ in entries)


def install():
    server = socketserver.ThreadingUnixStreamServer(SOCKET, Saslauthd)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
