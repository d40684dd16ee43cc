//! Guarded runs on throwaway machines, with real systemd, nftables and reboots (ADR 148).
//!
//! `salt/` is the state tree of all tests, and `scripts/` is `/opt/scripts` on each machine. A test
//! reaches its machines through a directory, so it can examine a host that is cut off.

mod crashes;
mod cut_off;
mod harmless;
mod rollout;
pub(super) mod site;

/// The Debian packages that the machines can install, separated by spaces.
const PACKAGES: &str = "nftables iptables dnsmasq-base git netplan.io network-manager ifupdown \
                        firewalld netbase ufw ipset nscd systemd-resolved";
