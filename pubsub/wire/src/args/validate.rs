//! Validates arguments that end up on a program's command line or in a field of a configuration
//! file.
//!
//! **Invariant.** A validated word cannot be mistaken for an option, and a validated word or line
//! cannot start a new line.

use super::{Args, ArgumentError};

/// Parses a umask in octal, such as `027` or `0o27`. Returns `None` if `text` is not one.
pub fn parse_umask(text: &str) -> Option<u32> {
    let digits = text.strip_prefix("0o").unwrap_or(text);
    u32::from_str_radix(digits, 8).ok().filter(|bits| *bits <= 0o777)
}

/// Validates and returns `text` as a single command-line word. `what` names the value in the error.
///
/// Fails if `text` is empty, starts with a hyphen, or has a character that is neither alphanumeric
/// nor in `extra_chars`.
pub fn checked_word(what: &str, text: &str, extra_chars: &str) -> Result<String, ArgumentError> {
    if text.is_empty()
        || text.starts_with('-')
        || !text.chars().all(|c| c.is_alphanumeric() || extra_chars.contains(c))
    {
        return Err(ArgumentError(format!(
            "{text:?} is not valid as {what}; use only letters, digits and `{extra_chars}`, and \
             do not begin with a hyphen"
        )));
    }
    Ok(text.to_owned())
}

/// Validates and returns `text` as a single line. `what` names the value in the error.
///
/// Fails if `text` contains a line break or NUL. The error omits the text, which may be a password.
pub fn checked_line(what: &str, text: &str) -> Result<String, ArgumentError> {
    if text.contains(['\n', '\r', '\0']) {
        return Err(ArgumentError(format!(
            "{what} must be a single line; remove its line breaks and NUL characters"
        )));
    }
    Ok(text.to_owned())
}

/// Parses a size such as `2M` or `1.5 GiB` into bytes, like Salt's function of this name. A number
/// without a unit has `default_unit`. Units are powers of 1024, except that those such as `GB` are
/// powers of 1000 if `is_metric` is set. Returns `None` if the number or the unit is invalid.
pub fn human_to_bytes(text: &str, default_unit: &str, is_metric: bool) -> Option<f64> {
    let text = text.trim();
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let number: f64 = text.strip_suffix(unit)?.parse().ok()?;
    let unit = if unit.is_empty() { default_unit } else { unit.trim_start() }.to_lowercase();

    let mut letters = unit.chars();
    let power = i32::try_from("bkmgtpezy".find(letters.next()?)?).ok()?;
    let factor: f64 = match (power, letters.as_str()) {
        (1.., "b") if is_metric => 1000.0,
        (_, "") | (1.., "b" | "ib") => 1024.0,
        _ => return None,
    };
    Some(number * factor.powi(power))
}

/// Parses a size such as `512`, `64k` or `1.5GB` into bytes. Units are powers of 1024, and `-1`,
/// which means no limit, stays as it is. Returns `None` if the size is malformed or too large.
pub fn parse_size(size: &str) -> Option<i64> {
    if size.trim() == "-1" {
        return Some(-1);
    }
    let bytes = human_to_bytes(size, "b", false)?;
    (bytes < i64::MAX as f64).then_some(bytes as i64)
}

/// Joins `lines` into the text of a file, with a newline after each line.
pub fn join_lines(lines: impl IntoIterator<Item: AsRef<str>>) -> String {
    lines.into_iter().fold(String::new(), |text, line| text + line.as_ref() + "\n")
}

impl Args {
    /// Returns the argument `name` as a single command-line word.
    ///
    /// Fails if the argument is absent or empty, starts with a hyphen, or has a character that is
    /// neither alphanumeric nor in `extra_chars`.
    pub fn word(&self, name: &str, extra_chars: &str) -> Result<String, ArgumentError> {
        checked_word(name, &self.required_text(name)?, extra_chars)
    }

    /// Returns the argument `name` as a string, or `None` if it is absent.
    ///
    /// Fails if the argument is not a single line of text.
    pub fn line(&self, name: &str) -> Result<Option<String>, ArgumentError> {
        self.text(name)?.map(|text| checked_line(name, &text)).transpose()
    }

    /// Returns the argument `name` as a string, or `None` if it is absent, empty or `False`.
    /// Templates write the last two for an unset value.
    ///
    /// Fails if the argument is not a single line of text.
    pub fn non_empty_line(&self, name: &str) -> Result<Option<String>, ArgumentError> {
        self.non_empty(name).map_or(Ok(None), |_| self.line(name))
    }

    /// Returns the items of the argument `name`, which is a list or a comma-separated string. An
    /// absent, false or empty argument has no items.
    ///
    /// Fails if an item is not a string, number or boolean.
    pub fn items(&self, name: &str) -> Result<Vec<String>, ArgumentError> {
        let Some(value) = self.non_empty(name) else { return Ok(Vec::new()) };
        match value.as_str() {
            Some(text) => Ok(text
                .split(',')
                .map(str::trim)
                .filter(|item| !item.is_empty())
                .map(Into::into)
                .collect()),
            None => self.texts(name),
        }
    }

    /// Translates boolean arguments to command-line switches. `table` holds (parameter, switch)
    /// pairs, and the result has the switch of each parameter that is true.
    ///
    /// Fails if one of these arguments is not a boolean.
    pub fn switches(
        &self,
        table: &[(&str, &'static str)],
    ) -> Result<Vec<&'static str>, ArgumentError> {
        let set = table.iter().map(|(name, switch)| Ok(self.flag(name, false)?.then_some(*switch)));
        set.filter_map(Result::transpose).collect()
    }

    /// Translates arguments to command-line options. `table` holds (parameter, option) pairs, and
    /// the result has `option=value` for each non-empty value of each parameter.
    ///
    /// Fails if a value is not a single line of text.
    pub fn options(&self, table: &[(&str, &str)]) -> Result<Vec<String>, ArgumentError> {
        let mut words = Vec::new();
        for (name, option) in table.iter().filter(|(name, _)| self.non_empty(name).is_some()) {
            for value in self.texts(name)?.iter().filter(|value| !value.is_empty()) {
                words.push(format!("{option}={}", checked_line(name, value)?));
            }
        }
        Ok(words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sizes_that_fit_and_minus_one_are_accepted() {
        let sizes = ["512", "1.5 kB", "-1", "-2", "1z", "k"].map(parse_size);
        assert_eq!(sizes, [Some(512), Some(1536), Some(-1), None, None, None]);
    }
}
