//! The descriptions of a program's exit codes.
//!
//! Each program lists its codes once. Its `--help`, its manual page and the reference page
//! `ops/docs/reference/exit-codes.md` are generated from that list.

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
