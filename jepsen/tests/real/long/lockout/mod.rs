//! Guarded runs on throwaway machines, with real systemd, nftables and reboots (ADR 148).
//!
//! `salt/` is the state tree of all tests, and `scripts/` is `/opt/scripts` on each machine. A test
//! reaches its machines through a directory, so it can examine a host that is cut off.

/// Defines a test for each `NAME: FUTURE;`. Each test awaits its future in a private network.
macro_rules! tests_in_network {
    ($($name:ident: $body:expr;)+) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() -> anyhow::Result<()> {
            if crate::support::namespace::is_inside() {
                return $body.await;
            }

            let path = concat!(module_path!(), "::", stringify!($name));
            let packages = Vec::from_iter(super::PACKAGES.split(' '));
            crate::support::machine::run_in_network(path.trim_start_matches("real::"), &packages)
        }
    )+};
}

mod crashes;
mod cut_off;
mod harmless;
mod rollout;
mod site;

/// The Debian packages that the machines can install, separated by spaces.
const PACKAGES: &str = "nftables iptables dnsmasq-base git netplan.io network-manager ifupdown \
                        firewalld netbase ufw ipset nscd systemd-resolved";
