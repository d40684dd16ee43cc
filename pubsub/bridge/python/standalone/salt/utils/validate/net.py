"""Checks of network addresses. An IP address may have a prefix length other than 0."""

import re

from salt.utils import network


def ip_addr(addr):
    return _is_valid(addr, network.is_ip, 128 if ":" in addr else 32)


def ipv4_addr(addr):
    return _is_valid(addr, network.is_ipv4, 32)


def ipv6_addr(addr):
    return _is_valid(addr, network.is_ipv6, 128)


def mac(addr):
    """Returns whether `addr` is six hexadecimal bytes, separated by `:`, `-` or `.`."""
    byte = "[0-9a-fA-F]{1,2}"
    return re.fullmatch(rf"{byte}([-:.]){byte}(\1{byte}){{4}}", addr) is not None


def netmask(mask):
    """Returns whether `mask` is an IPv4 netmask, such as `255.255.0.0`."""
    return mask == "0.0.0.0" or mask in map(network.cidr_to_ipv4_netmask, range(1, 33))


def _is_valid(text, is_address, length_max):
    address, slash, length = text.partition("/")
    if slash and not (length.isdecimal() and 0 < int(length) <= length_max):
        return False
    return "%" not in address and is_address(address)
