//! The `network.*` functions that report the host's interfaces, addresses and routes. The renderer
//! implements those that only calculate, such as `network.calc_net`.

use super::{Args, ArgumentError, Context, Function, FunctionError, FunctionResult};
use crate::grains::hostname;
use crate::interfaces::{
    Interface, InterfaceAddress, default_routes, interfaces, sorted_addresses,
};
use ipnet::IpNet;
use saltern_wire::network::is_private;
use saltern_wire::target::Glob;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::net::IpAddr;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::blocking("network.default_route", default_route),
    Function::blocking("network.get_hostname", |_, _| Ok(json!(hostname()).into())),
    Function::blocking("network.hw_addr", hw_addr),
    Function::blocking("network.hwaddr", hw_addr),
    Function::blocking("network.ifacestartswith", ifacestartswith),
    Function::blocking("network.in_subnet", in_subnet),
    Function::blocking("network.interface", |_, args| attribute(args, "/inet")),
    Function::blocking("network.interface_ip", |_, args| attribute(args, "/inet/0/address")),
    Function::blocking("network.interfaces", describe_all),
    Function::blocking("network.ip_addrs", |_, args| addresses(args, IpAddr::is_ipv4)),
    Function::blocking("network.ip_addrs6", |_, args| addresses(args, IpAddr::is_ipv6)),
    Function::blocking("network.ipaddrs", |_, args| addresses(args, IpAddr::is_ipv4)),
    Function::blocking("network.ipaddrs6", |_, args| addresses(args, IpAddr::is_ipv6)),
    Function::blocking("network.subnets", |_, args| subnets(args, IpAddr::is_ipv4)),
    Function::blocking("network.subnets6", |_, args| subnets(args, IpAddr::is_ipv6)),
];

/// Returns `address` together with its prefix length.
fn with_prefix(address: &InterfaceAddress) -> IpNet {
    IpNet::new(address.ip, address.prefix).unwrap_or(address.ip.into())
}

/// Returns an interface in the format of Salt's `network.interfaces`.
fn describe(interface: &Interface) -> Value {
    let mut entry = Map::new();
    entry.insert("up".into(), json!(interface.up));
    for (key, text) in [("parent", &interface.parent), ("hwaddr", &interface.hardware_address)] {
        entry.extend(text.as_ref().map(|text| (key.to_owned(), json!(text))));
    }

    for address in &interface.addresses {
        let mut fields = json!({"address": address.ip});
        let key = if address.ip.is_ipv4() {
            fields["netmask"] = json!(with_prefix(address).netmask());
            fields["broadcast"] = json!(address.broadcast);
            fields["label"] = json!(address.label);
            if address.is_secondary { "secondary" } else { "inet" }
        } else {
            fields["prefixlen"] = json!(address.prefix.to_string());
            fields["scope"] = json!(address.scope);
            "inet6"
        };
        if address.is_secondary {
            fields["type"] = json!("inet");
        }

        if let Value::Array(list) = entry.entry(key).or_insert_with(|| json!([])) {
            list.push(fields);
        }
    }

    Value::Object(entry)
}

fn describe_all(_: &Context, _: &Args) -> FunctionResult {
    let all = interfaces();
    Ok(all.iter().map(|one| (one.name.clone(), describe(one))).collect::<Value>().into())
}

/// Returns the label of each primary IPv4 address whose text begins with the argument `cidr`.
fn ifacestartswith(_: &Context, args: &Args) -> FunctionResult {
    let start = args.required_text("cidr")?;
    let addresses = interfaces().into_iter().flat_map(|interface| interface.addresses);
    let matching = addresses.filter(|address| {
        address.ip.is_ipv4() && !address.is_secondary && address.ip.to_string().starts_with(&start)
    });
    Ok(matching.map(|address| address.label).collect::<Value>().into())
}

fn hw_addr(_: &Context, args: &Args) -> FunctionResult {
    attribute(args, "/hwaddr")
}

/// Returns the part at the JSON `pointer` of the description of the interface `iface`, or an empty
/// string if it has no such part. Fails if there is no such interface.
fn attribute(args: &Args, pointer: &str) -> FunctionResult {
    let name = args.required_text("iface")?;
    let all = interfaces();
    let Some(interface) = all.iter().find(|interface| interface.name == name) else {
        let names: Vec<String> = all.iter().map(|one| format!("{:?}", one.name)).collect();
        return Err(FunctionError::Failed(format!(
            "Interface {name:?} not in available interfaces: {}",
            names.join(", ")
        )));
    };
    Ok(describe(interface).pointer(pointer).cloned().unwrap_or_else(|| json!("")).into())
}

/// Parses a network such as `10.0.0.0/8`, or a single address. Fails if host bits are set, because
/// Salt finds no address in such a network.
fn parse_cidr(text: &str) -> Result<IpNet, ArgumentError> {
    let with_netmask = || {
        let (address, netmask) = text.split_once('/')?;
        IpNet::with_netmask(address.parse().ok()?, netmask.parse().ok()?).ok()
    };
    let single = || text.parse::<IpAddr>().ok().map(IpNet::from);
    let network = text.parse::<IpNet>().ok().or_else(with_netmask).or_else(single);
    network.filter(|network| *network == network.trunc()).ok_or_else(|| {
        ArgumentError(format!("invalid cidr {text:?}; specify a network such as 10.0.0.0/8"))
    })
}

/// Implements `network.ip_addrs` and `network.ip_addrs6`, for the address family that
/// `is_in_family` selects.
fn addresses(args: &Args, is_in_family: fn(&IpAddr) -> bool) -> FunctionResult {
    let include_loopback = args.flag("include_loopback", false)?;
    let cidr = args.non_empty_text("cidr")?.map(|text| parse_cidr(&text)).transpose()?;
    let kind = args.non_empty_text("type")?;
    let wants_private = match kind.as_deref() {
        None => None,
        Some(kind @ ("private" | "public")) => Some(kind == "private"),
        Some(other) => {
            return Err(
                ArgumentError(format!("invalid type {other:?}; use public or private")).into()
            );
        }
    };

    let mut selected = interfaces();
    if args.get("interface").is_some() {
        let patterns = args.texts("interface")?.join(",");
        let globs: Vec<Glob> = patterns.split(',').map(|glob| Glob::new(glob.trim())).collect();
        selected.retain(|interface| globs.iter().any(|glob| glob.matches(&interface.name)));
    }

    // As in Salt, `cidr` takes the place of `type`.
    let mut found = sorted_addresses(&selected);
    found.retain(|ip| is_in_family(ip) && (include_loopback || !ip.is_loopback()));
    found.retain(|ip| match cidr {
        Some(network) => network.contains(ip),
        None => wants_private.is_none_or(|wanted| is_private(*ip) == wanted),
    });
    Ok(json!(found).into())
}

/// Implements `network.subnets` and `network.subnets6`, for the address family that `is_in_family`
/// selects.
fn subnets(args: &Args, is_in_family: fn(&IpAddr) -> bool) -> FunctionResult {
    let mut selected = interfaces();
    if args.get("interfaces").is_some() {
        let names = args.texts("interfaces")?;
        selected.retain(|interface| names.contains(&interface.name));
    }

    let mut networks: Vec<IpNet> = selected
        .iter()
        .flat_map(|interface| &interface.addresses)
        .filter(|address| is_in_family(&address.ip) && !address.ip.is_loopback())
        .map(|address| with_prefix(address).trunc())
        .collect();
    networks.sort();
    networks.dedup();
    Ok(networks.iter().map(IpNet::to_string).collect::<Value>().into())
}

fn in_subnet(_: &Context, args: &Args) -> FunctionResult {
    let network = parse_cidr(&args.required_text("cidr")?)?;
    let own = sorted_addresses(&interfaces());
    Ok(json!(own.iter().any(|ip| !ip.is_loopback() && network.contains(ip))).into())
}

fn default_route(_: &Context, args: &Args) -> FunctionResult {
    let wanted = args.text("family")?;
    if let Some(other) = wanted.as_deref().filter(|name| !matches!(*name, "inet" | "inet6")) {
        return Err(ArgumentError(format!("Invalid address family {other}")).into());
    }

    let all = interfaces();
    let mut routes = Vec::new();
    for route in default_routes() {
        let [family, destination, netmask, no_gateway] = if route.is_ipv4 {
            ["inet", "0.0.0.0", "0.0.0.0", "0.0.0.0"]
        } else {
            ["inet6", "::/0", "", "::"]
        };
        if wanted.as_deref().is_some_and(|wanted| wanted != family) {
            continue;
        }

        let interface = all.iter().find(|interface| Some(interface.index) == route.interface);
        routes.push(json!({
            "addr_family": family,
            "destination": destination,
            "gateway": route.gateway.map_or(json!(no_gateway), |ip| json!(ip)),
            "netmask": netmask,
            "flags": if route.gateway.is_some() { "UG" } else { "U" },
            "interface": interface.map_or("", |interface| &interface.name),
        }));
    }
    Ok(Value::Array(routes).into())
}
