//! Filters for IP addresses and networks.

use super::{Result, add_filter};
use crate::data::{Value, ValueKind, items, list_of, python_str, template_error};
use crate::matcher::parse_network;
use ipnet::IpNet;
use minijinja::Environment;
use std::net::Ipv6Addr;

/// The maximum number of host bits in a network that `network_hosts` lists, which allows about a
/// million hosts.
const HOST_BITS_MAX: u8 = 20;

/// Registers the filters for IP addresses and networks.
pub(super) fn register(environment: &mut Environment<'_>) {
    // Each address family has one filter that tests a value, and one that selects the valid
    // addresses. `bits` is the length of the family's addresses, or `None` for either family.
    for (test_name, select_name, bits) in
        [("is_ip", "ipaddr", None), ("is_ipv4", "ipv4", Some(32)), ("is_ipv6", "ipv6", Some(128))]
    {
        let is_valid = move |value: &Value| {
            parse_network(&python_str(value))
                .is_some_and(|net| bits.is_none_or(|bits| bits == net.max_prefix_len()))
        };
        add_filter(environment, &[test_name], move |value, _| Ok(is_valid(&value).into()));
        add_filter(environment, &[select_name], move |value, _| {
            let mut addresses = items(&value).into_iter().filter(is_valid);
            Ok(if value.kind() == ValueKind::String {
                addresses.next().into()
            } else {
                list_of(addresses)
            })
        });
    }

    // `ipwrap` puts IPv6 addresses in brackets, as in a URL.
    add_filter(environment, &["ipwrap"], |value, _| {
        let wrap = |value: Value| {
            if python_str(&value).parse::<Ipv6Addr>().is_ok() {
                format!("[{value}]").into()
            } else {
                value
            }
        };

        Ok(if value.kind() == ValueKind::Seq {
            list_of(items(&value).into_iter().map(wrap))
        } else {
            wrap(value)
        })
    });

    add_filter(environment, &["network_size"], |value, _| {
        Ok(2_u128.saturating_pow(host_bits(parse_subnet(&python_str(&value))?).into()).into())
    });

    add_filter(environment, &["network_hosts"], |value, _| {
        match parse_subnet(&python_str(&value))? {
            net if host_bits(net) > HOST_BITS_MAX => Err(template_error(format!(
                "network {net} has too many hosts for network_hosts to list; use \
                                 a smaller network"
            ))),
            net => Ok(list_of(net.hosts().map(|host| host.to_string()))),
        }
    });
}

/// Parses an IP network or a single address, and fails with a template error if `text` is neither.
pub(in crate::jinja) fn parse_subnet(text: &str) -> Result<IpNet> {
    parse_network(text).ok_or_else(|| {
        template_error(format!("invalid IP network '{text}'; use a form such as 10.0.0.0/24"))
    })
}

fn host_bits(net: IpNet) -> u8 {
    net.max_prefix_len() - net.prefix_len()
}
