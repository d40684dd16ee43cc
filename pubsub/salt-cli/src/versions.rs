//! The flags `--version` and `--versions-report` of Salt's programs.
//!
//! Both print the Salt release whose behaviour Saltern implements first, because provisioning tools
//! compare it with the release that they need. The report has Salt's layout, but no sections about
//! Python.

use clap::{Arg, ArgAction};
use saltern_wire::stock::SALT_VERSION;
use std::ffi::OsString;

const SALTERN_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the two flags, which replace clap's own version flag. Each ends the parsing with
/// [`clap::error::ErrorKind::DisplayVersion`], and the program then prints [`text`].
pub fn flags() -> [Arg; 2] {
    let flag = |name: &'static str| {
        Arg::new(name).long(name).action(ArgAction::Version).help_heading(None::<&'static str>)
    };
    [
        flag("version").help("Print the version"),
        flag("versions-report").short('V').help("Print the versions of the program and the system"),
    ]
}

/// Returns the version line of `program` if the command line `words` has `--version`, and the
/// versions report otherwise.
pub fn text(program: &str, words: &[OsString]) -> String {
    if words.iter().any(|word| word == "--version") {
        return format!("{program} {SALT_VERSION} (Saltern {SALTERN_VERSION})\n");
    }

    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease");
    let release = release.as_deref().map_or("unknown", str::trim);
    let machine = std::env::consts::ARCH;
    [
        section("Salt Version", &[("Salt", SALT_VERSION)]),
        section("Saltern Version", &[("Saltern", SALTERN_VERSION)]),
        section(
            "System Versions",
            &[("machine", machine), ("release", release), ("system", "Linux")],
        ),
    ]
    .concat()
}

/// Formats one section of the report. As in Salt, it ends with a line that holds one space.
fn section(title: &str, rows: &[(&str, &str)]) -> String {
    let rows: Vec<String> =
        rows.iter().map(|(name, value)| format!("{name:>14}: {value}")).collect();
    format!("{title}:\n{}\n \n", rows.join("\n"))
}
