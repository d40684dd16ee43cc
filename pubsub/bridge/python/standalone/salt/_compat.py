"""The standard library's `ipaddress`, under the name that modules have used since Python 2."""

import ipaddress as _ipaddress

ipaddress = _ipaddress
