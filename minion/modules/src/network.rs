//! The `network.*` functions, which report the host's interfaces and addresses.

use super::{Args, ArgumentError, Context, Function, FunctionResult};
use crate::interfaces::{Interface, interfaces as read_interfaces};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::net::{IpAddr, Ipv4Addr};

pub(super) const FUNCTIONS: &[Function] = &[
    Function::blocking("network.interfaces", interfaces),
    Function::blocking("network.ip_addrs", ip_addrs),
];

fn netmask(prefix: u8) -> Ipv4Addr {
    Ipv4Addr::from(u32::MAX.checked_shl(32 - u32::from(prefix.min(32))).unwrap_or(0))
}

/// Returns an interface in the format of Salt's `network.interfaces`.
fn describe(interface: &Interface) -> Value {
    let mut entry = Map::new();
    entry.insert("up".into(), json!(interface.up));
    entry.insert("hwaddr".into(), json!(interface.hardware_address));

    let mut inet = Vec::new();
    let mut inet6 = Vec::new();
    for (address, prefix) in &interface.addresses {
        match address {
            IpAddr::V4(v4) => {
                let mask = netmask(*prefix);
                let broadcast = Ipv4Addr::from(u32::from(*v4) | !u32::from(mask));
                inet.push(json!({
                    "address": v4,
                    "netmask": mask,
                    "broadcast": broadcast,
                    "label": interface.name,
                }));
            }
            IpAddr::V6(v6) => inet6.push(json!({"address": v6, "prefixlen": prefix.to_string()})),
        }
    }

    for (key, list) in [("inet", inet), ("inet6", inet6)] {
        if !list.is_empty() {
            entry.insert(key.into(), Value::Array(list));
        }
    }

    Value::Object(entry)
}

fn interfaces(_: &Context, _: &Args) -> FunctionResult {
    let all: Map = read_interfaces()
        .iter()
        .map(|interface| (interface.name.clone(), describe(interface)))
        .collect();
    Ok(Value::Object(all).into())
}

/// Parses an IPv4 network such as `10.0.0.0/8` into (network address, netmask).
fn parse_cidr(text: &str) -> Result<(u32, u32), ArgumentError> {
    let invalid = || {
        ArgumentError(format!("invalid cidr {text:?}; specify an IPv4 network such as 10.0.0.0/8"))
    };
    let (address, prefix) = text.split_once('/').ok_or_else(invalid)?;
    let address: Ipv4Addr = address.parse().map_err(|_| invalid())?;
    let prefix: u8 = prefix.parse().ok().filter(|prefix| *prefix <= 32).ok_or_else(invalid)?;
    let mask = u32::from(netmask(prefix));
    Ok((u32::from(address) & mask, mask))
}

fn ip_addrs(_: &Context, args: &Args) -> FunctionResult {
    let interface_name = args.text("interface")?;
    let include_loopback = args.flag("include_loopback", false)?;
    let cidr = args.text("cidr")?.map(|text| parse_cidr(&text)).transpose()?;
    let mut addresses: Vec<Ipv4Addr> = read_interfaces()
        .into_iter()
        .filter(|interface| interface_name.as_ref().is_none_or(|name| *name == interface.name))
        .flat_map(|interface| interface.addresses)
        .filter_map(|(address, _)| match address {
            IpAddr::V4(v4) => Some(v4),
            IpAddr::V6(_) => None,
        })
        .filter(|v4| include_loopback || !v4.is_loopback())
        .filter(|v4| cidr.is_none_or(|(network, mask)| u32::from(*v4) & mask == network))
        .collect();
    addresses.sort();
    addresses.dedup();
    Ok(json!(addresses).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cidr_networks_are_parsed() {
        assert_eq!(parse_cidr("10.1.2.3/8"), Ok((0x0a00_0000, 0xff00_0000)));
        assert_eq!(parse_cidr("0.0.0.0/0"), Ok((0, 0)));
        for bad in ["10.0.0.0", "10.0.0.0/33", "x/8"] {
            assert!(parse_cidr(bad).is_err(), "{bad}");
        }
    }
}
