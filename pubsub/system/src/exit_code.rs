//! A program's exit codes: their descriptions, and the way to exit with one.
//!
//! Each program lists its codes once. Its `--help`, its manual page and the reference page
//! `ops/docs/reference/exit-codes.md` are generated from that list.

use std::io::{self, Write};

/// The exit codes of one program, in ascending order, each with its meaning for an operator.
pub type ExitCodes = &'static [(u8, &'static str)];

/// Returns the section "Exit codes" of a program's help, without a final line break.
pub fn help_section(codes: ExitCodes) -> String {
    let mut lines = vec!["Exit codes:".to_owned()];
    for (code, meaning) in codes {
        lines.push(format!("  {code:<4} {meaning}"));
    }
    lines.join("\n")
}

/// Flushes stdout, and ends the process with `code` without running its exit handlers.
///
/// A program that uses RocksDB has to end like this. `std::process::exit` and a return from `main`
/// destroy that library's C++ globals, and a thread that still uses them then aborts the process.
pub fn exit_now(code: u8) -> ! {
    // The code that printed has already reported a failure of stdout.
    let _ = io::stdout().flush();
    signal_hook::low_level::exit(code.into())
}
