//! Full-screen terminal handling for `saltern cluster top`. The terminal is switched to raw mode
//! and the alternate screen, and is restored afterwards.

use crate::output::style;
use rustix::termios::{
    OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr,
};
use std::io::{self, Write};

/// The columns and rows that are assumed if the terminal does not report its size.
const SIZE_DEFAULT: (usize, usize) = (80, 24);

/// The maximum number of columns or rows that are drawn. A larger reported size is implausible.
const SIDE_MAX: usize = 1_000;

/// An action that the operator requested with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key {
    /// Quit: `q`, Ctrl-C, Ctrl-D or Escape.
    Quit,
    /// Refresh now: `r` or space.
    Refresh,
    /// Scroll up: the up arrow or `k`.
    Up,
    /// Scroll down: the down arrow or `j`.
    Down,
}

/// A guard that keeps the terminal in full-screen mode, and restores it when dropped.
pub struct Terminal {
    /// The terminal settings to restore.
    original_settings: Termios,
    colors: bool,
}

impl Terminal {
    /// Switches the terminal to raw mode and the alternate screen, and hides the cursor. If
    /// `colors` is false, lines are drawn without colours.
    ///
    /// Fails if standard input is not a terminal or standard output cannot be written.
    pub fn enter_fullscreen(colors: bool) -> io::Result<Self> {
        let stdin = io::stdin();
        let before = tcgetattr(&stdin)?;
        let mut raw = before.clone();
        raw.make_raw();

        // Make reads return the available input immediately, without blocking.
        raw.special_codes[SpecialCodeIndex::VMIN] = 0;
        raw.special_codes[SpecialCodeIndex::VTIME] = 0;
        tcsetattr(&stdin, OptionalActions::Now, &raw)?;

        // Create the guard before writing, so that a failed write still restores the settings.
        let terminal = Self { original_settings: before, colors };
        let mut out = io::stdout().lock();

        // Switch to the alternate screen, hide the cursor and clear the screen.
        out.write_all(b"\x1b[?1049h\x1b[?25l\x1b[2J")?;
        out.flush()?;
        Ok(terminal)
    }

    /// Returns the terminal's size as (columns, rows).
    pub fn size(&self) -> (usize, usize) {
        match tcgetwinsize(io::stdout()) {
            Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
                (usize::from(size.ws_col).min(SIDE_MAX), usize::from(size.ws_row).min(SIDE_MAX))
            }
            Ok(_) | Err(_) => SIZE_DEFAULT,
        }
    }

    /// Draws a whole screen. Each line overwrites the previous content in place, which avoids
    /// flicker.
    ///
    /// Fails if standard output cannot be written.
    pub fn draw(&mut self, lines: &[String]) -> io::Result<()> {
        let mut text = String::from("\u{1b}[H");
        for (number, line) in lines.iter().enumerate() {
            if number > 0 {
                text.push_str("\r\n");
            }
            text.push_str(&if self.colors { line.clone() } else { style::strip_colors(line) });
            text.push_str("\u{1b}[K");
        }

        text.push_str("\u{1b}[J");
        let mut out = io::stdout().lock();
        out.write_all(text.as_bytes())?;
        out.flush()
    }

    /// Reads the pending input without blocking and returns the action of its last key. Returns
    /// `None` if there is no input or that key has no action.
    ///
    /// Fails if standard input cannot be read.
    pub fn poll_key(&mut self) -> io::Result<Option<Key>> {
        let mut bytes = [0; 64];
        let read = rustix::io::read(io::stdin(), &mut bytes)?;
        Ok(parse_key(&bytes[..read]))
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Errors are ignored. If the terminal is gone, there is nothing to restore.
        let mut out = io::stdout().lock();
        let _ = out.write_all(b"\x1b[?25h\x1b[?1049l").and_then(|()| out.flush());
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.original_settings);
    }
}

/// Returns the action of the last key in the raw keyboard input `bytes`, if it has one.
fn parse_key(bytes: &[u8]) -> Option<Key> {
    match bytes {
        [] => None,
        [.., b'q' | b'Q' | 3 | 4] | [0x1b] => Some(Key::Quit),
        [.., 0x1b, b'[' | b'O', b'A'] | [.., b'k'] => Some(Key::Up),
        [.., 0x1b, b'[' | b'O', b'B'] | [.., b'j'] => Some(Key::Down),
        [.., b'r' | b' '] => Some(Key::Refresh),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_bytes_map_to_actions() {
        for (bytes, expect) in [
            (&b""[..], None),
            (b"q", Some(Key::Quit)),
            (b"\x03", Some(Key::Quit)),
            (b"\x1b", Some(Key::Quit)),
            (b"\x1b[A", Some(Key::Up)),
            (b"\x1b[B\x1b[B", Some(Key::Down)),
            (b"j", Some(Key::Down)),
            (b"r", Some(Key::Refresh)),
            (b"x", None),
            (b"\x1b[5~", None),
        ] {
            assert_eq!(parse_key(bytes), expect, "{bytes:?}");
        }
    }
}
