"""Calculations with addresses, and the interfaces that the built-in `network` functions report."""

import ipaddress

from salt._saltern import call, options, refuse


def interfaces():
    """Returns the description of each interface of the host, by its name."""
    return call("network.interfaces")


def interface(iface):
    """Returns the descriptions of an interface's IPv4 addresses."""
    return call("network.interface", iface)


def interface_ip(iface):
    """Returns the first IPv4 address of an interface."""
    return call("network.interface_ip", iface)


def hw_addr(iface):
    """Returns the MAC address of an interface."""
    return call("network.hw_addr", iface)


def ip_addrs(interface=None, include_loopback=False, interface_data=None):
    """Returns the IPv4 addresses of the host, or of one interface."""
    refuse("salt.utils.network.ip_addrs", interface_data=interface_data)
    return call("network.ip_addrs", interface=interface, include_loopback=include_loopback)


def ip_addrs6(interface=None, include_loopback=False, interface_data=None):
    """Returns the IPv6 addresses of the host, or of one interface."""
    refuse("salt.utils.network.ip_addrs6", interface_data=interface_data)
    return call("network.ip_addrs6", interface=interface, include_loopback=include_loopback)


def subnets(interfaces=None):
    """Returns the IPv4 networks of the host, or of some interfaces."""
    return call("network.subnets", interfaces)


def subnets6():
    """Returns the IPv6 networks of the host."""
    return call("network.subnets6")


def get_fqhostname():
    """Returns the fully qualified name of the host."""
    return options()["grains"]["fqdn"]


def host_to_ips(host):
    """Returns the addresses to which a name resolves, or `None` if it has none."""
    import socket

    try:
        answers = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return None
    return [endpoint[0] for *_, endpoint in answers]


def in_subnet(cidr, addr=None):
    """Returns whether a network contains `addr`, one of a list, or by default one of the host's."""
    network = _parse(ipaddress.ip_network, cidr)
    if network is None:
        return False
    if addr is None:
        return call("network.in_subnet", cidr)

    addresses = addr if isinstance(addr, (list, tuple)) else [addr]
    return any(address in network for address in map(ipaddress.ip_address, addresses))


def is_ip(ip_addr):
    """Returns whether the value is an address of either version."""
    return _version(ip_addr) is not None


def is_ipv4(ip_addr):
    return _version(ip_addr) == 4


def is_ipv6(ip_addr):
    return _version(ip_addr) == 6


def is_subnet(cidr):
    """Returns whether the value is a network with a prefix length, and without host bits."""
    return "/" in str(cidr) and _parse(ipaddress.ip_network, cidr) is not None


def is_ipv4_subnet(cidr):
    return is_subnet(cidr) and ":" not in cidr


def is_ipv6_subnet(cidr):
    return is_subnet(cidr) and ":" in cidr


def calc_net(ipaddr, netmask=None):
    """Returns the network of an address, such as `10.0.0.0/8`."""
    address = ipaddr if netmask is None else f"{ipaddr}/{netmask}"
    return ipaddress.ip_interface(address).network.with_prefixlen


def get_net_start(ipaddr, netmask):
    """Returns the first address in the network of an address."""
    return calc_net(ipaddr, netmask).partition("/")[0]


def get_net_size(mask):
    """Returns the prefix length of an IPv4 netmask."""
    return ipaddress.IPv4Network(f"0.0.0.0/{mask}").prefixlen


def cidr_to_ipv4_netmask(cidr_bits):
    """Returns the netmask for a prefix length from 1 to 32, or else an empty string."""
    length = _parse(int, cidr_bits)
    return str(ipaddress.IPv4Network((0, length)).netmask) if length in range(1, 33) else ""


def mac2eui64(mac, prefix=None):
    """Returns the interface identifier for a MAC address (RFC 4291), or its address in `prefix`.

    Returns `None` if `prefix` is not a network with room for the identifier.
    """
    vendor, device = divmod(int("".join(filter(str.isalnum, mac)), 16), 1 << 24)

    # Salt sets the bit that the RFC inverts, and hosts must keep their addresses.
    identifier = (vendor | 0x020000) << 40 | 0xFFFE << 24 | device
    if prefix is None:
        return ipaddress.IPv6Address(identifier).exploded.split(":", 4)[4]

    place = _parse(ipaddress.IPv6Interface, prefix)
    if place is None or identifier >= place.network.num_addresses:
        return None
    return f"{place.network[identifier]}/{place.network.prefixlen}"


def _parse(kind, value):
    """Returns `kind(value)`, or `None` if the value is not valid."""
    try:
        return kind(value)
    except ValueError:
        return None


def _version(value):
    """Returns 4 or 6 for an address, and `None` for anything else."""
    # Python before 3.9 does not know zones, as in `fe80::1%eth0`.
    if isinstance(value, str) and ":" in value:
        value = value.partition("%")[0]
    return getattr(_parse(ipaddress.ip_address, value), "version", None)
