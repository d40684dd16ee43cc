//! Lists the host's network interfaces, addresses and default routes.
//!
//! The kernel is asked directly, over rtnetlink(7). The results are in the kernel's order, which is
//! also the order in which the program `ip` prints them for Salt.

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use std::io;
use std::net::IpAddr;

/// The size of the buffer for one datagram of a dump, in bytes. The kernel sends at most 32 KiB.
const DATAGRAM_BYTES_MAX: usize = 64 << 10;

/// The size of `struct nlmsghdr`, in bytes.
const MESSAGE_HEADER_BYTES: usize = 16;

// The constants below have the names and values of the kernel's headers.
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLM_F_REQUEST: u16 = 0x1;
const NLM_F_DUMP: u16 = 0x300;
const RTM_GETLINK: u16 = 18;
const RTM_GETADDR: u16 = 22;
const RTM_GETROUTE: u16 = 26;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_LINK: u16 = 5;
const IFLA_LINK_NETNSID: u16 = 37;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_LABEL: u16 = 3;
const IFA_BROADCAST: u16 = 4;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;
const IFF_UP: u32 = 1;
const IFA_F_SECONDARY: u8 = 1;
const RT_TABLE_MAIN: u8 = 254;
const RTN_UNICAST: u8 = 1;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

/// A network interface of the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// The kernel's number for the interface.
    pub index: u32,
    /// The interface's name, such as `eth0`.
    pub name: String,
    /// The name of the interface that this one is stacked on or paired with, if any.
    pub parent: Option<String>,
    /// The MAC address, such as `02:42:ac:11:00:02`, or a tunnel's local IP address. `None` if the
    /// interface has neither.
    pub hardware_address: Option<String>,
    /// Whether the interface is administratively up.
    pub up: bool,
    /// The primary IPv4 addresses, followed by the IPv6 addresses and the secondary IPv4 addresses.
    pub addresses: Vec<InterfaceAddress>,
}

/// One IP address of an interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceAddress {
    /// The address itself.
    pub ip: IpAddr,
    /// The length of the network prefix, in bits.
    pub prefix: u8,
    /// The broadcast address, if one is configured.
    pub broadcast: Option<IpAddr>,
    /// The label of an IPv4 address, such as `eth0:1`. It is empty for IPv6.
    pub label: String,
    /// The scope: `global`, `site`, `link` or `host`.
    pub scope: &'static str,
    /// Whether this is a further IPv4 address in a network in which the interface already has one.
    pub is_secondary: bool,
}

/// A default route of the main routing table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefaultRoute {
    /// Whether the route is for IPv4 and not for IPv6.
    pub is_ipv4: bool,
    /// The next hop, or `None` if the route has none or several.
    pub gateway: Option<IpAddr>,
    /// The index of the outgoing interface, or `None` if the route has several.
    pub interface: Option<u32>,
}

/// One entry of a dump from the kernel.
struct Record {
    /// The structure at the start of the message, such as `struct ifaddrmsg`.
    header: Vec<u8>,
    /// The type and content of each attribute.
    attributes: Vec<(u16, Vec<u8>)>,
}

impl Record {
    /// Splits a message's `payload`, which begins with a structure of `header_len` bytes. Returns
    /// `None` if the payload is truncated.
    fn parse(payload: &[u8], header_len: usize) -> Option<Self> {
        let (header, mut rest) = payload.split_at_checked(header_len)?;
        let mut attributes = Vec::new();
        while let Some(len) = read_u16(rest, 0).map(usize::from) {
            attributes.push((read_u16(rest, 2)?, rest.get(4..len)?.to_vec()));
            rest = rest.get(len.next_multiple_of(4)..).unwrap_or_default();
        }
        Some(Self { header: header.to_vec(), attributes })
    }

    fn bytes(&self, kind: u16) -> Option<&[u8]> {
        self.attributes.iter().find(|(own, _)| *own == kind).map(|(_, bytes)| &bytes[..])
    }

    fn text(&self, kind: u16) -> String {
        String::from_utf8_lossy(self.bytes(kind).unwrap_or_default()).trim_end_matches('\0').into()
    }

    fn number(&self, kind: u16) -> Option<u32> {
        read_u32(self.bytes(kind)?, 0)
    }

    fn ip(&self, kind: u16) -> Option<IpAddr> {
        let bytes = self.bytes(kind)?;
        let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
        v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
    }
}

/// Returns all network interfaces. Logs a warning and returns an empty list if they cannot be read.
pub fn interfaces() -> Vec<Interface> {
    let links = dump_or_warn(RTM_GETLINK, 16);
    let addresses = dump_or_warn(RTM_GETADDR, 8);

    let mut all = Vec::new();
    for link in &links {
        let index = read_u32(&link.header, 4).unwrap_or_default();
        let own = addresses.iter().filter(|address| read_u32(&address.header, 4) == Some(index));
        let mut own: Vec<InterfaceAddress> = own.filter_map(parse_address).collect();
        own.sort_by_key(|address| (address.is_secondary, address.ip.is_ipv6()));

        let mac_address = link.bytes(IFLA_ADDRESS).map(|bytes| {
            bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(":")
        });
        all.push(Interface {
            index,
            name: link.text(IFLA_IFNAME),
            parent: parent_name(link, &links),
            hardware_address: link.ip(IFLA_ADDRESS).map(|ip| ip.to_string()).or(mac_address),
            up: read_u32(&link.header, 8).is_some_and(|flags| flags & IFF_UP != 0),
            addresses: own,
        });
    }
    all
}

/// Returns the default routes, with the preferred one of each address family first. Logs a warning
/// and returns an empty list if they cannot be read.
pub fn default_routes() -> Vec<DefaultRoute> {
    let parse = |route: &Record| {
        // The header is `struct rtmsg`, and a default route has a prefix length of 0.
        let [family @ (AF_INET | AF_INET6), 0, _, _, RT_TABLE_MAIN, _, _, RTN_UNICAST, ..] =
            route.header[..]
        else {
            return None;
        };
        Some(DefaultRoute {
            is_ipv4: family == AF_INET,
            gateway: route.ip(RTA_GATEWAY),
            interface: route.number(RTA_OIF),
        })
    };
    dump_or_warn(RTM_GETROUTE, 12).iter().filter_map(parse).collect()
}

/// Returns the sorted, distinct IP addresses of `interfaces`.
pub fn sorted_addresses(interfaces: &[Interface]) -> Vec<IpAddr> {
    let addresses = interfaces.iter().flat_map(|interface| &interface.addresses);
    let mut all: Vec<IpAddr> = addresses.map(|address| address.ip).collect();
    all.sort();
    all.dedup();
    all
}

/// Returns the name that `ip link` prints after the `@` in the name of `link`, if any.
fn parent_name(link: &Record, links: &[Record]) -> Option<String> {
    let index = link.number(IFLA_LINK)?;
    if index == 0 {
        return Some("NONE".into());
    }

    // The name of an interface in another network namespace is not known here.
    let is_local = link.bytes(IFLA_LINK_NETNSID).is_none();
    let parent = links.iter().find(|other| is_local && read_u32(&other.header, 4) == Some(index));
    Some(parent.map_or_else(|| format!("if{index}"), |parent| parent.text(IFLA_IFNAME)))
}

/// Parses an address record. Returns `None` if it is neither IPv4 nor IPv6.
fn parse_address(record: &Record) -> Option<InterfaceAddress> {
    let [family @ (AF_INET | AF_INET6), prefix, flags, scope, ..] = record.header[..] else {
        return None;
    };

    // On a point-to-point link, `IFA_ADDRESS` and the prefix describe the peer.
    let ip = record.ip(IFA_LOCAL).or(record.ip(IFA_ADDRESS))?;
    let has_peer = record.ip(IFA_ADDRESS) != Some(ip);
    Some(InterfaceAddress {
        ip,
        prefix: if has_peer && family == AF_INET { 32 } else { prefix },
        broadcast: record.ip(IFA_BROADCAST),
        label: record.text(IFA_LABEL),
        scope: match scope {
            200 => "site",
            253 => "link",
            254 => "host",
            _ => "global",
        },
        is_secondary: family == AF_INET && flags & IFA_F_SECONDARY != 0,
    })
}

fn dump_or_warn(request: u16, header_len: usize) -> Vec<Record> {
    dump(request, header_len).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the network interfaces; reporting none, so network \
                                grains and functions show no addresses; check whether a \
                                sandbox restricts the minion");
        Vec::new()
    })
}

/// Asks the kernel for all records of the kind `request`. Each begins with a structure of
/// `header_len` bytes.
fn dump(request: u16, header_len: usize) -> io::Result<Vec<Record>> {
    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        None,
    )?;

    // The request's structure is all zeros, which selects every address family and interface.
    let request_len = MESSAGE_HEADER_BYTES + header_len;
    let mut message = (request_len as u32).to_ne_bytes().to_vec();
    message.extend(request.to_ne_bytes());
    message.extend((NLM_F_REQUEST | NLM_F_DUMP).to_ne_bytes());
    message.resize(request_len, 0);
    rustix::net::send(&socket, &message, SendFlags::empty())?;

    let mut records = Vec::new();
    let mut buffer = vec![0_u8; DATAGRAM_BYTES_MAX];
    loop {
        let (received, _) = rustix::net::recv(&socket, &mut buffer[..], RecvFlags::empty())?;
        let mut rest = &buffer[..received];
        while let Some(len) = read_u32(rest, 0).map(|len| len as usize) {
            let payload = rest.get(MESSAGE_HEADER_BYTES..len).ok_or(io::ErrorKind::InvalidData)?;
            match read_u16(rest, 4) {
                Some(NLMSG_DONE) => return Ok(records),
                Some(NLMSG_ERROR) => {
                    let negated_errno = read_u32(payload, 0).unwrap_or_default().cast_signed();
                    return Err(io::Error::from_raw_os_error(-negated_errno));
                }
                _ => records.extend(Record::parse(payload, header_len)),
            }
            rest = rest.get(len.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

fn read_u16(bytes: &[u8], offset: usize) -> Option<u16> {
    bytes.get(offset..)?.first_chunk().copied().map(u16::from_ne_bytes)
}

fn read_u32(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes.get(offset..)?.first_chunk().copied().map(u32::from_ne_bytes)
}
