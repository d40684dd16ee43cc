//! Tests at full size, which plain `ops/test` leaves out.

/// Defines a test for each `NAME: FUTURE;`. Each test awaits its future in a private network,
/// whose machines can install the `PACKAGES` of the parent module.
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

mod arm;
mod backlog;
mod cloud_init;
mod clouds;
mod commits;
mod fleet_output;
mod formats;
mod install;
mod lockout;
mod lockout_drill;
mod lxc;
mod machine;
mod patching;
mod pillar;
mod plan;
mod probes;
mod revisions;
mod runs;
mod sources;
mod ssh;
mod vault;
mod virt;
