//! Reads the literals of strings and numbers, by Python's rules.

use crate::data::python::escape_non_ascii;

/// Returns the string that `literal` stands for. Fails for an invalid or unsupported escape.
pub(super) fn unescape(literal: &str) -> Result<String, &'static str> {
    let mut text = String::new();
    let mut rest = literal;
    while let Some((before, escape)) = rest.split_once('\\') {
        text += before;
        let mut characters = escape.chars();
        let letter = characters.next().unwrap_or('\\');
        rest = characters.as_str();

        match letter {
            '\n' => {}
            '\\' | '\'' | '"' => text.push(letter),
            'a' => text.push('\x07'),
            'b' => text.push('\x08'),
            'f' => text.push('\x0c'),
            'n' => text.push('\n'),
            'r' => text.push('\r'),
            't' => text.push('\t'),
            'v' => text.push('\x0b'),
            'x' => text.push(take_character(&mut rest, 2, 16)?),
            'u' => text.push(take_character(&mut rest, 4, 16)?),
            'U' => text.push(take_character(&mut rest, 8, 16)?),
            '0'..='7' => {
                rest = escape;
                let length = escape.chars().take(3).take_while(|c| c.is_digit(8)).count();
                text.push(take_character(&mut rest, length, 8)?);
            }
            'N' => return Err("the escape \\N{…} is not supported; write the character itself"),
            _ if letter.is_ascii() => text.extend(['\\', letter]),
            // Jinja2 replaces `é` with `\xe9` before it reads escapes. `\é` thus becomes `\\xe9`,
            // which stands for the four characters `\xe9`.
            _ => text += &escape_non_ascii(&letter.to_string()),
        }
    }
    Ok(text + rest)
}

/// Returns the number `literal` in decimal notation, or `None` if it is invalid or too large.
pub(super) fn normalize_number(literal: &str) -> Option<String> {
    let text = literal.replace('_', "").to_ascii_lowercase();
    let integer = match text.split_at_checked(2) {
        Some(("0x", digits)) => u128::from_str_radix(digits, 16).ok(),
        Some(("0o", digits)) => u128::from_str_radix(digits, 8).ok(),
        Some(("0b", digits)) => u128::from_str_radix(digits, 2).ok(),
        _ if text.contains(['.', 'e']) => return Some(text),
        _ => text.parse().ok().filter(|number| *number == 0 || !text.starts_with('0')),
    };
    integer.map(|integer| integer.to_string())
}

/// Removes `length` digits from the start of `text`, and returns the character with that code.
fn take_character(text: &mut &str, length: usize, radix: u32) -> Result<char, &'static str> {
    let invalid = "invalid escape in a string; write a backslash as \\\\";
    let (digits, rest) = text.split_at_checked(length).ok_or(invalid)?;
    *text = rest;
    u32::from_str_radix(digits, radix).ok().and_then(char::from_u32).ok_or(invalid)
}
