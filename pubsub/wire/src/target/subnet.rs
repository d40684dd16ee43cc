//! Matches an IP address or a network against a minion's grains `ipv4` and `ipv6`.

use super::budget::{Budget, OverBudget};
use crate::{Map, Value};
use std::net::IpAddr;

/// The work charged to a request's [`Budget`] for parsing one address, in steps.
const ADDRESS_STEPS: u64 = 32;

/// An IP network. A single address is a network without host bits.
#[derive(Debug, Clone, Copy)]
pub(super) struct Subnet {
    address: IpAddr,
    /// The number of bits after the prefix.
    host_bits: u32,
}

impl Subnet {
    /// Parses an address, optionally followed by `/` and a prefix length or an IPv4 netmask.
    ///
    /// Returns `None` if `text` has another form, or if the address has bits set after the prefix.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let Some((address, prefix)) = text.split_once('/') else {
            return Some(Self { address: text.parse().ok()?, host_bits: 0 });
        };

        let address: IpAddr = address.parse().ok()?;
        let width: u32 = if address.is_ipv4() { 32 } else { 128 };
        let length: u32 = match prefix.parse() {
            Ok(IpAddr::V4(mask)) if address.is_ipv4() => {
                let mask = mask.to_bits();
                Some(mask.leading_ones()).filter(|ones| *ones == mask.count_ones())?
            }
            _ if prefix.starts_with('+') => return None,
            _ => prefix.parse().ok()?,
        };

        let host_bits = width.checked_sub(length)?;
        (bits(address).trailing_zeros() >= host_bits).then_some(Self { address, host_bits })
    }

    /// Returns whether one of the addresses in `grains` is in this network. Fails if `budget` runs
    /// out.
    pub(super) fn matches(self, grains: &Map, budget: &mut Budget) -> Result<bool, OverBudget> {
        let addresses = match grains.get(if self.address.is_ipv4() { "ipv4" } else { "ipv6" }) {
            Some(Value::Array(addresses)) => addresses.as_slice(),
            Some(address) => std::slice::from_ref(address),
            None => return Ok(false),
        };

        for address in addresses {
            let text = address.as_str().unwrap_or_default();
            budget.spend(ADDRESS_STEPS + text.len() as u64 / 4)?;
            if text.parse().is_ok_and(|address| self.contains(address)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn contains(self, address: IpAddr) -> bool {
        let differing = bits(address) ^ bits(self.address);
        address.is_ipv4() == self.address.is_ipv4()
            && differing.checked_shr(self.host_bits).unwrap_or(0) == 0
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}
