//! The `saltern-minion-x86_64` program: the minion, linked statically by `build.rs`.
//!
//! A static glibc crashes when it loads a name service module of the host, because the module
//! brings a second C library. This program therefore resolves host names only through `/etc/hosts`
//! and DNS, which are built in. Users and groups are not affected: the minion looks them up with
//! the host's `getent`.

#[path = "main.rs"]
mod program;

use std::ffi::{c_char, c_int};
use std::process::ExitCode;

/// Runs the program. The program for aarch64 calls this function too.
pub(crate) fn main() -> ExitCode {
    ignore_name_service_modules();
    program::main()
}

/// Makes glibc ignore the line `hosts:` of `/etc/nsswitch.conf`.
#[expect(unsafe_code, reason = "glibc has no other interface for this, and no crate wraps it")]
fn ignore_name_service_modules() {
    unsafe extern "C" {
        /// Declared in `nss.h`.
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }

    // SAFETY: Both arguments are static C strings, and no other thread exists yet.
    let status = unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    assert_eq!(status, 0, "glibc knows the database of hosts");
}
