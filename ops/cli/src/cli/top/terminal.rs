//! The terminal as one screen: taken with another buffer and without echo, given back as it was.

use crate::output::style;
use rustix::termios::{
    OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr,
};
use std::io::{self, Write};

/// A screen where the terminal does not say how large it is.
const SIZE_DEFAULT: (usize, usize) = (80, 24);

/// Largest screen that is drawn: a terminal that says more is not believed.
const SIDE_MAX: usize = 1_000;

/// What the operator pressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key {
    /// `q`, Ctrl-C, Escape.
    Leave,
    /// `r`, space.
    Look,
    /// Up, `k`.
    Up,
    /// Down, `j`.
    Down,
}

/// The terminal while it is taken.
pub struct Terminal {
    before: Termios,
    colors: bool,
}

impl Terminal {
    /// Takes it: no echo, keys at once, the other buffer, no cursor.
    pub fn take(colors: bool) -> io::Result<Self> {
        let stdin = io::stdin();
        let before = tcgetattr(&stdin)?;
        let mut raw = before.clone();
        raw.make_raw();

        // A read gives what is there, and never waits.
        raw.special_codes[SpecialCodeIndex::VMIN] = 0;
        raw.special_codes[SpecialCodeIndex::VTIME] = 0;
        tcsetattr(&stdin, OptionalActions::Now, &raw)?;
        let taken = Self { before, colors };
        let mut out = io::stdout().lock();
        out.write_all(b"\x1b[?1049h\x1b[?25l\x1b[2J")?;
        out.flush()?;
        Ok(taken)
    }

    /// Columns and lines.
    pub fn size(&self) -> (usize, usize) {
        match tcgetwinsize(io::stdout()) {
            Ok(size) if size.ws_col > 0 && size.ws_row > 0 => {
                (usize::from(size.ws_col).min(SIDE_MAX), usize::from(size.ws_row).min(SIDE_MAX))
            }
            Ok(_) | Err(_) => SIZE_DEFAULT,
        }
    }

    /// Puts a whole screen up, without flicker: every line overwrites what stood there.
    pub fn draw(&mut self, lines: &[String]) -> io::Result<()> {
        let mut text = String::from("\u{1b}[H");
        for (number, line) in lines.iter().enumerate() {
            if number > 0 {
                text.push_str("\r\n");
            }
            text.push_str(&if self.colors { line.clone() } else { style::plain(line) });
            text.push_str("\u{1b}[K");
        }

        text.push_str("\u{1b}[J");
        let mut out = io::stdout().lock();
        out.write_all(text.as_bytes())?;
        out.flush()
    }

    /// What was pressed since it was asked last; the newest key that means something. Never waits.
    pub fn key(&mut self) -> io::Result<Option<Key>> {
        let mut bytes = [0; 64];
        let read = rustix::io::read(io::stdin(), &mut bytes)?;
        Ok(key(&bytes[..read]))
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // If the terminal is gone there is nothing to restore.
        let mut out = io::stdout().lock();
        let _ = out.write_all(b"\x1b[?25h\x1b[?1049l").and_then(|()| out.flush());
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

/// What a few bytes of the keyboard mean.
fn key(bytes: &[u8]) -> Option<Key> {
    match bytes {
        [] => None,
        [.., b'q' | b'Q' | 3 | 4] | [0x1b] => Some(Key::Leave),
        [.., 0x1b, b'[' | b'O', b'A'] | [.., b'k'] => Some(Key::Up),
        [.., 0x1b, b'[' | b'O', b'B'] | [.., b'j'] => Some(Key::Down),
        [.., b'r' | b' '] => Some(Key::Look),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_told_apart() {
        for (bytes, expect) in [
            (&b""[..], None),
            (b"q", Some(Key::Leave)),
            (b"\x03", Some(Key::Leave)),
            (b"\x1b", Some(Key::Leave)),
            (b"\x1b[A", Some(Key::Up)),
            (b"\x1b[B\x1b[B", Some(Key::Down)),
            (b"j", Some(Key::Down)),
            (b"r", Some(Key::Look)),
            (b"x", None),
            (b"\x1b[5~", None),
        ] {
            assert_eq!(key(bytes), expect, "{bytes:?}");
        }
    }
}
