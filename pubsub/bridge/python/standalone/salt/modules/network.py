"""The built-in `network` functions that describe the interfaces of the host."""

from salt._saltern import built_in

hw_addr = built_in("network.hw_addr")
interfaces = built_in("network.interfaces")
ip_addrs = built_in("network.ip_addrs")
ip_addrs6 = built_in("network.ip_addrs6")
