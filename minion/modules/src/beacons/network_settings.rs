//! The beacon `network_settings`, which reports changes of the attributes of network interfaces.
//!
//! The attributes have the names and values of pyroute2, from which Salt takes them.

use super::options::{Options, regex};
use super::{Monitor, ParseResult, Report};
use crate::interfaces::{Interface, interfaces};
use crate::python::Regex;
use crate::{FunctionError, HostMut};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeMap;

/// The attributes that are built in, each with its file in the interface's directory in sysfs. The
/// file's name is empty for those that come from the list of interfaces.
const ATTRIBUTES: [(&str, &str); 15] = [
    ("address", "address"),
    ("broadcast", "broadcast"),
    ("carrier", "carrier"),
    ("carrier_changes", "carrier_changes"),
    ("flags", "flags"),
    ("group", "netdev_group"),
    ("ifi_type", "type"),
    ("ifname", ""),
    ("index", "ifindex"),
    ("ipaddr", ""),
    ("linkmode", "link_mode"),
    ("mtu", "mtu"),
    ("operstate", "operstate"),
    ("promiscuity", "flags"),
    ("txqlen", "tx_queue_len"),
];

/// The attributes that only Salt's own version of the beacon can report.
const BRIDGED_ATTRIBUTES: [&str; 9] = [
    "family",
    "ipdb_priority",
    "ipdb_scope",
    "kind",
    "neighbours",
    "num_rx_queues",
    "num_tx_queues",
    "ports",
    "qdisc",
];

// The constants below have the names and values of the kernel's headers.
const IFF_RUNNING: u64 = 0x40;
const IFF_PROMISC: u64 = 0x100;
const IFF_LOWER_UP: u64 = 0x1_0000;

/// The beacon `network_settings`.
struct NetworkSettings {
    selections: Vec<Selection>,
    /// Whether the changes of all interfaces form one event.
    coalesces: bool,
    /// The watched attributes of each interface at the previous check.
    previous: Option<BTreeMap<String, Map>>,
}

/// The attributes that are watched for the interfaces that match one pattern.
struct Selection {
    pattern: String,
    regex: Regex,
    /// The name of each attribute, and the only new value that is reported, if any (`onvalue`).
    attributes: Vec<(String, Option<Value>)>,
}

pub(super) fn parse(options: &mut Options) -> ParseResult {
    let listed: BTreeMap<String, Map> =
        options.take("interfaces", "a mapping such as {eth0: {ipaddr: null}}")?.unwrap_or_default();
    let coalesces = options.flag("coalesce", false)?;
    options.take_implied_on_change_only()?;

    let mut selections = Vec::new();
    for (pattern, listed_attributes) in listed {
        let mut attributes = Vec::new();
        for (name, value) in listed_attributes {
            if BRIDGED_ATTRIBUTES.contains(&name.as_str()) {
                return Ok(None);
            }
            let names = ATTRIBUTES.map(|(name, _)| name);
            if !names.contains(&name.as_str()) {
                return Err(format!("unknown attribute {name}; use {}", names.join(", ")));
            }

            let mut options = Options::of_item(&format!("interfaces.{pattern}"), &name, &value)?;
            attributes.push((name, options.take("onvalue", "a value")?));
            options.finish()?;
        }
        selections.push(Selection { regex: regex(&pattern)?, pattern, attributes });
    }
    Ok(Some(Box::new(NetworkSettings { selections, coalesces, previous: None })))
}

impl Monitor for NetworkSettings {
    fn check(&mut self, host: &HostMut, report: &mut Report) -> Result<(), FunctionError> {
        if self.selections.is_empty() {
            report.fail("no interface is listed; add one, as in `- interfaces: {eth0: {mtu: {}}}`");
        }

        let interfaces = interfaces();
        let mut current: BTreeMap<String, Map> = BTreeMap::new();
        let mut changes: BTreeMap<String, Map> = BTreeMap::new();
        for selection in &self.selections {
            // As in Salt, a name is a regular expression only if no interface has that name.
            let exact = interfaces.iter().find(|interface| interface.name == selection.pattern);
            for interface in &interfaces {
                let name = &interface.name;
                let is_selected = match exact {
                    Some(exact) => exact.name == *name,
                    None => selection.regex.is_match(name)?,
                };

                for (attribute, only_value) in selection.attributes.iter().filter(|_| is_selected) {
                    let value = read_attribute(host, interface, attribute);
                    let has_changed = self.previous.as_ref().is_some_and(|previous| {
                        previous.get(name).and_then(|old| old.get(attribute)) != Some(&value)
                    });
                    if has_changed && only_value.as_ref().is_none_or(|only| *only == value) {
                        let changed = changes.entry(name.clone()).or_default();
                        changed.insert(attribute.clone(), value.clone());
                    }
                    current.entry(name.clone()).or_default().insert(attribute.clone(), value);
                }
            }
        }
        self.previous = Some(current);

        if !self.coalesces {
            for (name, change) in changes {
                report.events.push(json!({"tag": name, "interface": name, "change": change}));
            }
        } else if !changes.is_empty() {
            report.events.push(json!({"tag": "result", "changes": changes}));
        }
        Ok(())
    }
}

/// Returns the value of one of [`ATTRIBUTES`], or null if the kernel does not provide it.
fn read_attribute(host: &HostMut, interface: &Interface, attribute: &str) -> Value {
    let read = |file: &str| {
        let text = host.read_text(format!("/sys/class/net/{}/{file}", interface.name)).ok()??;
        Some(text.trim().to_owned())
    };
    let own_file = ATTRIBUTES.iter().find(|(name, _)| *name == attribute).map(|(_, file)| *file);
    let text = || read(own_file?);
    let flags = || u64::from_str_radix(text()?.trim_start_matches("0x"), 16).ok();

    // The kernel refuses to tell the carrier of an interface that is down.
    let has_carrier = || read("carrier").is_some_and(|carrier| carrier == "1");

    match attribute {
        "ifname" => json!(interface.name),
        "ipaddr" => {
            let addresses = interface.addresses.iter();
            addresses.map(|address| json!([address.ip.to_string(), address.prefix])).collect()
        }
        "address" | "broadcast" => json!(text()),
        "operstate" => json!(text().map(|state| state.to_uppercase())),
        "carrier" => json!(u8::from(has_carrier())),
        "promiscuity" => json!(flags().map(|flags| u8::from(flags & IFF_PROMISC != 0))),
        // Unlike netlink, sysfs leaves out the flags that follow from the carrier.
        "flags" if has_carrier() => json!(flags().map(|flags| flags | IFF_RUNNING | IFF_LOWER_UP)),
        "flags" => json!(flags()),
        _ => json!(text().and_then(|number| number.parse::<u64>().ok())),
    }
}
