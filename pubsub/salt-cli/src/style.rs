//! The output colours, which mean the same as in Salt, and the sanitizing of untrusted text.

use anstyle::{AnsiColor, Style};

pub use saltern_wire::value::sanitize;

/// The style of minion ids and object keys.
pub const KEY: Style = AnsiColor::Cyan.on_default();
/// The style of string values and accepted minion keys.
pub const TEXT: Style = AnsiColor::Green.on_default();
/// The style of numbers, `True`, `False` and `None`.
pub const SCALAR: Style = AnsiColor::Yellow.on_default().bold();
/// The style of failures and unaccepted minion keys.
pub const BAD: Style = AnsiColor::Red.on_default();
/// The style of denied minion keys.
pub const DENIED: Style = AnsiColor::Magenta.on_default();
/// The style of rejected minion keys.
pub const REJECTED: Style = AnsiColor::Blue.on_default();
/// The style of warnings.
pub const WARN: Style = AnsiColor::Yellow.on_default();
/// The style of headings.
pub const HEAD: Style = Style::new().bold();
/// The style of text without any colour.
pub const PLAIN: Style = Style::new();

/// Wraps `text` in the ANSI codes that switch `style` on and off.
pub fn paint(style: Style, text: &str) -> String {
    format!("{style}{text}{style:#}")
}

/// Returns `text` without ANSI colour codes.
pub fn strip_colors(text: &str) -> String {
    anstream::adapter::strip_str(text).to_string()
}
