//! Finds out whether a host also runs a master, so that a rollout patches such hosts one at a time.
//!
//! A master that runs from a build directory does not count. The demo and the tests start those on
//! the same machine as all of their minions.

use saltern_modules::host::Host;
use std::path::Path;

/// The key of a master that has created or joined a cluster, in the default data directory.
const IDENTITY: &str = "/var/lib/saltern/master/identity.key";

/// The link that starts the packaged master at boot, wherever its data directory is.
const ENABLED_UNIT: &str = "/etc/systemd/system/multi-user.target.wants/saltern-master.service";

/// Returns whether `host` has a packaged master, even a stopped one, or the process of an installed
/// master. The processes include those of its containers.
pub(super) fn runs_master(host: &Host) -> bool {
    if host.is_file(IDENTITY) || host.link(ENABLED_UNIT).is_some() {
        return true;
    }

    let processes = host.children("/proc").unwrap_or_default();
    let mut programs = processes.iter().filter_map(|process| host.link(process.join("exe")));
    programs.any(|program| is_installed_master(&program))
}

/// Returns whether `program`, the target of `/proc/PID/exe`, is a master in `bin` or `sbin`.
fn is_installed_master(program: &Path) -> bool {
    // The kernel adds this suffix when an upgrade has replaced the file.
    program.to_string_lossy().trim_end_matches(" (deleted)").ends_with("bin/saltern-master")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_installed_master_counts_also_after_its_upgrade() {
        for (program, expect) in [
            ("/usr/bin/saltern-master", true),
            ("/usr/local/sbin/saltern-master (deleted)", true),
            ("/usr/bin/saltern-minion", false),
            ("/srv/saltern/target/debug/saltern-master", false),
        ] {
            assert_eq!(is_installed_master(Path::new(program)), expect, "{program}");
        }
    }
}
