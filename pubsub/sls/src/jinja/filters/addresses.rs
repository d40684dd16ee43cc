//! Filters for IP addresses and networks. They read, classify and write addresses as Python's
//! module `ipaddress` does.

use super::{Arguments, Result, add_filter};
use crate::data::{
    Value, ValueKind, items, iterate, list_of, map_of, pairs, python_str, template_error,
};
use crate::jinja::secrets::track_derived;
use ipnet::IpNet;
use minijinja::Environment;
use saltern_wire::network::{self, networks};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

/// The maximum number of addresses in the networks that one call of `network_hosts` lists. It
/// bounds the memory of the result.
const HOSTS_MAX: u128 = 1 << 20;

/// The networks that the IETF has reserved.
static RESERVED: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
    networks("240.0.0.0/4 ::/3 4000::/2 8000::/2 c000::/3 e000::/4 f000::/5 f800::/6 fe00::/9")
});

/// An IP address, which may have a zone and a prefix length, as in `fe80::1%eth0/64`.
struct Address {
    /// The address and its prefix length. The host bits are not cleared.
    net: IpNet,
    /// The zone of an IPv6 address including its `%`, or an empty string.
    zone: String,
    /// Whether the address is written with its prefix length.
    has_prefix: bool,
}

impl Address {
    /// Reads a string, or an integer as the address with that number. Returns `None` if `value` is
    /// not an address.
    fn from_value(value: &Value) -> Option<Self> {
        if !value.is_integer() {
            return Self::parse(value.as_str().filter(|_| value.kind() == ValueKind::String)?);
        }

        let number = u128::try_from(value.clone()).ok()?;
        let address = match u32::try_from(number) {
            Ok(number) => IpAddr::V4(Ipv4Addr::from(number)),
            Err(_) => IpAddr::V6(Ipv6Addr::from(number)),
        };
        Some(Self { net: address.into(), zone: String::new(), has_prefix: false })
    }

    /// Parses `text`. Returns `None` if it is not an address.
    fn parse(text: &str) -> Option<Self> {
        let (host, mask) =
            text.split_once('/').map_or((text, None), |(host, mask)| (host, Some(mask)));
        let (address, zone) = host.split_at(host.find('%').unwrap_or(host.len()));
        let address: IpAddr = address.parse().ok()?;

        // Python accepts any text as a zone. Templates use these filters to validate grains, so
        // accept only what looks like the name of an interface.
        if let Some(name) = zone.strip_prefix('%') {
            let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
            if address.is_ipv4() || name.is_empty() || !is_name {
                return None;
            }
        }

        let net = match mask {
            Some(mask) => IpNet::new(address, prefix_length(address, mask)?).ok()?,
            None => address.into(),
        };
        Some(Self { net, zone: zone.into(), has_prefix: mask.is_some() })
    }

    /// Returns the IP version, 4 or 6.
    fn version(&self) -> usize {
        if self.net.addr().is_ipv4() { 4 } else { 6 }
    }

    /// Returns the number of addresses in the network. For `::/0`, the result is one too low.
    fn network_size(&self) -> u128 {
        2_u128.saturating_pow((self.net.max_prefix_len() - self.net.prefix_len()).into())
    }

    /// Returns a list of the addresses in the network that a host can have.
    fn hosts(&self) -> Value {
        if self.network_size() == 1 {
            return list_of([format!("{}{}", self.net.addr(), self.zone)]);
        }

        // The first address of an IPv6 network is the anycast address of its routers.
        let skipped = usize::from(self.version() == 6 && self.network_size() > 2);
        list_of(self.net.hosts().skip(skipped).map(|host| host.to_string()))
    }

    /// Returns whether the address has every property in the comma-separated list `options`. As in
    /// Salt, an unknown property excludes no address.
    fn has_properties(&self, options: &str) -> bool {
        // An IPv4-mapped address has the properties of its IPv4 address.
        let address = self.net.addr().to_canonical();
        let is_in = |networks: &[IpNet]| networks.iter().any(|net| net.contains(&address));
        let is_private = || network::is_private(address);

        // An IPv6 address with a shorter prefix is neither the loopback nor the unspecified one.
        let is_exact = address.is_ipv4() || self.network_size() == 1;
        options.split(',').all(|option| match option.trim() {
            "global" | "public" => !is_private(),
            "private" => is_private(),
            "reserved" => is_in(&RESERVED),
            "multicast" => address.is_multicast(),
            "loopback" | "lo" => is_exact && address.is_loopback(),
            "unspecified" => is_exact && address.is_unspecified(),
            "link-local" | "link_local" | "linklocal" | "ll" => match address {
                IpAddr::V4(address) => address.is_link_local(),
                IpAddr::V6(address) => address.is_unicast_link_local(),
            },
            "site-local" | "site_local" | "sl" => {
                matches!(address, IpAddr::V6(address) if address.segments()[0] & 0xffc0 == 0xfec0)
            }
            _ => true,
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.net.addr(), self.zone)?;
        if self.has_prefix { write!(f, "/{}", self.net.prefix_len()) } else { Ok(()) }
    }
}

/// Registers the filters for IP addresses and networks.
pub(super) fn register(environment: &mut Environment<'_>) {
    // Each IP version has one filter that tests a value, and one that selects the valid addresses.
    for (test_name, select_name, version) in
        [("is_ip", "ipaddr", None), ("is_ipv4", "ipv4", Some(4)), ("is_ipv6", "ipv6", Some(6))]
    {
        add_filter(environment, &[test_name], move |value, arguments| {
            Ok(read_address(&value, version, &options(arguments)?).is_some().into())
        });
        add_filter(environment, &[select_name], move |value, arguments| {
            let addresses = select(&value, version, &options(arguments)?);
            let mut texts = addresses.iter().map(Address::to_string);
            Ok(if is_sequence(&value) { list_of(texts) } else { texts.next().into() })
        });
    }

    add_filter(environment, &["ip_host"], |value, arguments| {
        let addresses = select_by_arguments(&value, arguments)?;
        Ok(convert_each(&value, addresses, |address| {
            Address { has_prefix: true, ..address }.to_string().into()
        }))
    });

    add_filter(environment, &["network_size"], |value, arguments| {
        let addresses = select_by_arguments(&value, arguments)?;
        Ok(convert_each(&value, addresses, |address| address.network_size().into()))
    });

    add_filter(environment, &["network_hosts"], |value, arguments| {
        let addresses = select_by_arguments(&value, arguments)?;
        if addresses.iter().map(Address::network_size).fold(0, u128::saturating_add) > HOSTS_MAX {
            return Err(template_error(format!(
                "network_hosts cannot list more than {HOSTS_MAX} addresses; use a smaller network"
            )));
        }
        Ok(convert_each(&value, addresses, |address| address.hosts()))
    });

    // `ipwrap` puts IPv6 addresses in brackets, as in a URL.
    add_filter(environment, &["ipwrap"], |value, _| {
        let wrap = |value: Value| match read_address(&value, Some(6), "") {
            Some(address) if address.has_prefix => Err(template_error(format!(
                "ipwrap cannot put the network {address} in brackets; remove its prefix length"
            ))),
            Some(address) => Ok(Value::from(format!("[{address}]"))),
            None => Ok(value),
        };

        if is_sequence(&value) {
            items(&value).into_iter().map(wrap).collect::<Result<Vec<_>>>().map(list_of)
        } else {
            wrap(value)
        }
    });

    add_filter(environment, &["filter_by_networks"], filter_by_networks);
    add_filter(environment, &["mac_str_to_bytes"], |value, _| {
        let text = python_str(&value);
        let digits = match text.chars().nth(2) {
            Some(separator) if text.len() == 17 => text.replace(separator, ""),
            Some(_) | None => text,
        };
        let bytes = hex::decode(digits).ok().filter(|bytes| bytes.len() == 6);
        bytes.map(Value::from_bytes).ok_or_else(|| {
            template_error("mac_str_to_bytes needs a MAC address, such as 00:11:22:aa:bb:cc")
        })
    });
}

/// Keeps the addresses that are in the argument `networks`, in a list or in each list of a map. As
/// in Salt, an address appears once for each network that contains it.
fn filter_by_networks(value: Value, arguments: &Arguments) -> Result {
    let given = arguments.required(0, "networks")?;
    if given.is_none() {
        return Ok(value);
    }

    let mut networks = Vec::new();
    for network in iterate(&given)? {
        let network = parse_subnet(&python_str(&network))?;
        if network != network.trunc() {
            return Err(template_error(format!(
                "the network {network} has host bits set; write it as {}",
                network.trunc()
            )));
        }
        networks.push(network);
    }

    let select = |addresses: &Value| -> Result {
        let mut selected = Vec::new();
        for item in iterate(addresses)? {
            let Some(address) = Address::from_value(&item).filter(|address| !address.has_prefix)
            else {
                return Err(template_error(format!(
                    "filter_by_networks needs IP addresses, not '{item}'"
                )));
            };
            let containing =
                networks.iter().filter(|network| network.contains(&address.net.addr()));
            selected.extend(containing.map(|_| item.clone()));
        }
        Ok(list_of(selected))
    };

    if value.kind() != ValueKind::Map {
        return select(&value);
    }
    let mut entries = Vec::new();
    for (interface, addresses) in pairs(&value) {
        entries.push((interface, select(&addresses)?));
    }
    Ok(map_of(entries))
}

/// Parses an IP network or a single address, and fails with a template error if `text` is neither.
pub(in crate::jinja) fn parse_subnet(text: &str) -> Result<IpNet> {
    Address::parse(text).map(|address| address.net).ok_or_else(|| {
        template_error(format!("invalid IP network '{text}'; use a form such as 10.0.0.0/24"))
    })
}

/// Parses what follows the `/` after `address`: a prefix length, or for IPv4 also a netmask or its
/// inverse. Returns `None` if `mask` is none of these.
fn prefix_length(address: IpAddr, mask: &str) -> Option<u8> {
    if mask.bytes().all(|byte| byte.is_ascii_digit()) {
        return mask.parse().ok();
    }

    let mask: Ipv4Addr = mask.parse().ok().filter(|_| address.is_ipv4())?;
    [mask, !mask].into_iter().find_map(|mask| ipnet::ipv4_mask_to_prefix(mask).ok())
}

/// Returns the filter's argument `options`, or an empty string. Fails if it is not a string.
fn options(arguments: &Arguments) -> Result<String> {
    let Some(options) = arguments.truthy(0, "options") else { return Ok(String::new()) };
    options.as_str().map(str::to_owned).ok_or_else(|| {
        template_error("the options of an address filter must be a string, such as 'private,ll'")
    })
}

/// Returns whether `value` is a list or a tuple.
fn is_sequence(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
}

/// Returns the address in `value` if it has the IP version `version` and the properties `options`.
/// A `version` of `None` accepts both versions.
fn read_address(value: &Value, version: Option<usize>, options: &str) -> Option<Address> {
    let address = Address::from_value(value).filter(|address| {
        version.is_none_or(|version| version == address.version())
            && address.has_properties(options)
    })?;

    // The normal form of an address is as secret as the text that it was read from.
    track_derived(Some(value), &[], &address.to_string().into());
    Some(address)
}

/// Returns the addresses in the string or list `value` that [`read_address`] accepts. IPv4
/// addresses come first.
fn select(value: &Value, version: Option<usize>, options: &str) -> Vec<Address> {
    if value.is_integer() {
        return Vec::new();
    }

    let mut addresses: Vec<Address> =
        items(value).iter().filter_map(|item| read_address(item, version, options)).collect();
    addresses.sort_by_key(Address::version);
    addresses
}

/// Calls [`select`] with the filter's arguments `options` and `version`.
fn select_by_arguments(value: &Value, arguments: &Arguments) -> Result<Vec<Address>> {
    // As in Salt, a version other than the numbers 4 and 6 selects nothing.
    let version = arguments.truthy(1, "version").map(|version| version.as_usize().unwrap_or(0));
    Ok(select(value, version, &options(arguments)?))
}

/// Converts the `addresses` that were selected from `value`. Returns none if there are no
/// addresses, a list if `value` is a list, and otherwise the only result.
fn convert_each(value: &Value, addresses: Vec<Address>, convert: fn(Address) -> Value) -> Value {
    let is_list = is_sequence(value) && !addresses.is_empty();
    let mut results = addresses.into_iter().map(convert);
    if is_list { list_of(results) } else { results.next().into() }
}
