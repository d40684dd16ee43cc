//! Filters for addresses and networks.

use super::{Result, filter};
use crate::data::{Value, ValueKind, error, items, list_of, text};
use crate::matcher::network;
use ipnet::IpNet;
use minijinja::Environment;
use std::net::Ipv6Addr;

/// Bits of the largest network whose hosts are listed: a million of them.
const HOST_BITS_MAX: u8 = 20;

pub(super) fn add(environment: &mut Environment<'_>) {
    for (question, selection, bits) in
        [("is_ip", "ipaddr", None), ("is_ipv4", "ipv4", Some(32)), ("is_ipv6", "ipv6", Some(128))]
    {
        let valid = move |value: &Value| {
            network(&text(value))
                .is_some_and(|net| bits.is_none_or(|bits| bits == net.max_prefix_len()))
        };
        filter(environment, &[question], move |value, _| Ok(valid(&value).into()));
        filter(environment, &[selection], move |value, _| {
            let mut found = items(&value).into_iter().filter(valid);
            Ok(if value.kind() == ValueKind::String { found.next().into() } else { list_of(found) })
        });
    }

    filter(environment, &["ipwrap"], |value, _| {
        let wrap = |value: Value| {
            if text(&value).parse::<Ipv6Addr>().is_ok() {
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

    filter(environment, &["network_size"], |value, _| {
        Ok(2_u128.saturating_pow(host_bits(subnet(&text(&value))?).into()).into())
    });

    filter(environment, &["network_hosts"], |value, _| match subnet(&text(&value))? {
        net if host_bits(net) > HOST_BITS_MAX => {
            Err(error(format!("{net} has too many hosts to list them")))
        }
        net => Ok(list_of(net.hosts().map(|host| host.to_string()))),
    });
}

pub(in crate::jinja) fn subnet(text: &str) -> Result<IpNet> {
    network(text).ok_or_else(|| error(format!("'{text}' is no network")))
}

fn host_bits(net: IpNet) -> u8 {
    net.max_prefix_len() - net.prefix_len()
}
