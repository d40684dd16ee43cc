//! Starts the throwaway hosts of the tests of `salt-ssh`.

use saltern_lab::ssh::{SshHost, System};

/// Starts a host with the host name `name`, and returns when its server accepts logins.
///
/// Skips the test on a machine that cannot run such a host. Fails if the host does not start.
pub fn start(name: &str, system: System) -> anyhow::Result<SshHost> {
    saltern_skip::unless_containers();
    SshHost::start(name, system)
}
