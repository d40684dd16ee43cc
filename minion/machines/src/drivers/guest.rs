//! The addresses that a virtual machine or a container reports about itself.

use saltern_wire::network::is_private;
use std::net::IpAddr;

/// The maximum number of private, and of public, addresses of one guest. Root in a guest can add
/// any number, which would make the listing of the whole provider too large for the masters.
const ADDRESSES_MAX: usize = 16;

/// Returns the first private and the first public `addresses`, in this order.
pub(super) fn split_addresses(addresses: &[IpAddr]) -> [Vec<String>; 2] {
    [true, false].map(|private| {
        let selected = addresses.iter().filter(|address| is_private(**address) == private);
        selected.take(ADDRESSES_MAX).map(ToString::to_string).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_cannot_inflate_the_listing() {
        let mut addresses: Vec<_> = (0..=u8::MAX).map(|n| IpAddr::from([10, 0, 0, n])).collect();
        addresses.push(IpAddr::from([1_u8, 2, 3, 4]));

        let [private, public] = split_addresses(&addresses);
        assert_eq!(private.len(), ADDRESSES_MAX);
        assert_eq!(public, ["1.2.3.4"]);
    }
}
