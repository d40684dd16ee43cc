//! A minion's grains as the log and the tables hold them.
//!
//! Each grain is a name with an opaque value, so the state machine finds the changed ones by
//! comparing bytes. The master that receives the grains extracts the little that the state machine
//! has to know about their content.

use saltern_wire::opaque::Opaque;
use saltern_wire::text::truncate_bytes;
use saltern_wire::{Map, Value};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The maximum length of the name of an operating system, in characters.
const OS_CHARS_MAX: usize = 80;

/// The maximum number of addresses that are extracted. A host rarely has more, and any one of them
/// identifies its instance at a cloud provider.
const ADDRESSES_MAX: usize = 256;

/// The maximum length of a value in the list of changed grains, in bytes.
pub(crate) const EXCERPT_BYTES_MAX: usize = 200;

/// The maximum number of long values that get an excerpt. Ordinary grains have fewer than ten.
const EXCERPTS_MAX: usize = 64;

/// The grains of one report. No grains means that they are not known.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct OpaqueGrains {
    /// The name and the value of each grain, in the minion's order.
    pub values: Vec<(String, Opaque)>,
    /// The beginnings of long values as JSON, by the name of the grain.
    pub excerpts: BTreeMap<String, String>,
    /// The name and the release of the operating system, such as `Debian 12`.
    pub os: Option<String>,
    /// The address that a list of hosts shows.
    pub main_address: Option<String>,
    /// The addresses of the host's interfaces.
    pub addresses: Vec<String>,
}

impl OpaqueGrains {
    /// Returns whether there are no grains.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Returns the size of the names and the values, in bytes.
    pub fn size(&self) -> usize {
        self.values.iter().map(|(name, value)| name.len() + value.size()).sum()
    }

    /// Returns the values by name.
    pub(crate) fn by_name(&self) -> BTreeMap<&str, &Opaque> {
        self.values.iter().map(|(name, value)| (name.as_str(), value)).collect()
    }
}

impl From<Map> for OpaqueGrains {
    fn from(grains: Map) -> Self {
        let excerpts = grains.iter().filter_map(|(name, value)| {
            let text = value.to_string();
            let is_long = text.len() > EXCERPT_BYTES_MAX;
            is_long.then(|| (name.clone(), truncate_bytes(&text, EXCERPT_BYTES_MAX)))
        });
        let addresses = addresses_in(&grains, &["ipv4", "ipv6"]).take(ADDRESSES_MAX);

        Self {
            values: grains.iter().map(|(name, value)| (name.clone(), Opaque::new(value))).collect(),
            excerpts: excerpts.take(EXCERPTS_MAX).collect(),
            os: operating_system(&grains),
            main_address: main_address(&grains),
            addresses: addresses.map(|address| address.to_string()).collect(),
        }
    }
}

/// Decodes the `values` of grains. One that is unreadable gets a note as its value.
pub(crate) fn decode_opaque_grains(values: Vec<(String, Opaque)>) -> Map {
    values.into_iter().map(|(name, value)| (name, value.decode_opaque_or_note())).collect()
}

fn operating_system(grains: &Map) -> Option<String> {
    let name = grains.get("os")?.as_str()?;
    let release = grains.get("osrelease").and_then(Value::as_str).unwrap_or_default();
    Some(format!("{name} {release}").trim().chars().take(OS_CHARS_MAX).collect())
}

/// Returns the first address that is neither a loopback nor a link-local address. The addresses of
/// the host's name come first, because others may belong to a bridge for containers.
fn main_address(grains: &Map) -> Option<String> {
    let is_routable = |address: &IpAddr| match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    };

    let mut addresses = addresses_in(grains, &["fqdn_ip4", "ipv4", "fqdn_ip6", "ipv6"]);
    addresses.find(is_routable).map(|address| address.to_string())
}

/// Returns the valid addresses in the grains `names`, each of which is a list.
fn addresses_in(grains: &Map, names: &[&str]) -> impl Iterator<Item = IpAddr> {
    let listed = names.iter().filter_map(|name| grains.get(*name)?.as_array()).flatten();
    listed.filter_map(|value| value.as_str()?.parse().ok())
}
