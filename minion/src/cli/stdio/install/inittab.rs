//! Has the init of BusyBox start the agent at boot, in small containers and guests.
//!
//! The entry runs `once`. With `respawn`, init would start a second agent whenever an installation
//! restarts the first.

use super::error::InstallError;
use super::files;
use std::fs;
use std::path::Path;

/// The configuration of init, relative to the host's root.
const FILE: &str = "etc/inittab";

/// The end of the line that an installation adds. Because of the redirection, a shell runs it.
const ENTRY_END: &str = "/saltern-minion run 2>>/var/log/saltern-minion.log";

/// Adds the entry for `program` on the host whose root directory is `root`. Returns `false` if the
/// host has another init.
pub(super) fn add(root: &Path, program: &Path) -> Result<bool, InstallError> {
    let Some(text) = fs::read_to_string(root.join(FILE)).ok().filter(|_| runs_busybox(root)) else {
        return Ok(false);
    };

    let dir = program.parent().unwrap_or(program).display();
    let text = format!("{}::once:{dir}{ENTRY_END}\n", without_entry(&text));
    files::put(&root.join(FILE), text.as_bytes(), 0o644)?;
    Ok(true)
}

/// Removes the entry, if there is one.
pub(super) fn remove(root: &Path) -> Result<(), InstallError> {
    let text = fs::read_to_string(root.join(FILE)).unwrap_or_default();
    if text.contains(ENTRY_END) {
        files::put(&root.join(FILE), without_entry(&text).as_bytes(), 0o644)?;
    }
    Ok(())
}

fn without_entry(text: &str) -> String {
    text.lines().filter(|line| !line.ends_with(ENTRY_END)).flat_map(|line| [line, "\n"]).collect()
}

/// Returns whether process 1 is BusyBox. In LXC's template, it is a hard link with another name.
fn runs_busybox(root: &Path) -> bool {
    let init = root.join("proc/1/exe");
    let is_init = |busybox: Vec<u8>| fs::read(&init).is_ok_and(|program| program == busybox);
    fs::read_link(&init).is_ok_and(|program| program.ends_with("busybox"))
        || fs::read(root.join("bin/busybox")).is_ok_and(is_init)
}
