//! The function `chroot.in_chroot`, with which a tree skips services while it builds an image.

use crate::Function;
use serde_json::json;

pub(crate) const FUNCTIONS: &[Function] = &[Function::reads("chroot.in_chroot", |host, _| {
    // The kernel lists only the mounts below the root directory of a process.
    let mounts_of = |process: &str| host.read(format!("/proc/{process}/mountinfo")).ok().flatten();
    let differs = mounts_of("1").zip(mounts_of("self")).is_some_and(|(init, own)| init != own);
    Ok(json!(differs).into())
})];
