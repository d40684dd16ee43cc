//! Arguments that become words on a program's command line, or fields of a configuration file.
//!
//! **Invariant.** What passes here can neither be taken for an option nor begin another line.

use crate::{Args, ArgumentError};

/// `text`, if it consists of letters, digits and `signs`, and does not begin with a hyphen. `what`
/// names it in the error.
pub fn word(what: &str, text: &str, signs: &str) -> Result<String, ArgumentError> {
    if text.is_empty()
        || text.starts_with('-')
        || !text.chars().all(|c| c.is_alphanumeric() || signs.contains(c))
    {
        return Err(ArgumentError(format!(
            "{text:?} is not valid as {what}: use letters, digits and `{signs}`, \
             and no hyphen in front"
        )));
    }
    Ok(text.to_owned())
}

/// `text`, if it is a single line. The error leaves the text out, which may be a password.
pub fn line(what: &str, text: &str) -> Result<String, ArgumentError> {
    if text.contains(['\n', '\r', '\0']) {
        return Err(ArgumentError(format!("{what} has to be a single line")));
    }
    Ok(text.to_owned())
}

/// The bytes of a size such as `512`, `64k` or `1.5GB`, in powers of 1024.
pub fn bytes(size: &str) -> Option<i64> {
    let size = size.trim().to_lowercase();
    let number = size.trim_end_matches(char::is_alphabetic);
    let unit = size[number.len()..].trim_end_matches('b');
    let power = ["", "k", "m", "g", "t"].iter().position(|known| *known == unit)?;
    Some((number.parse::<f64>().ok()? * (1_u64 << (10 * power)) as f64) as i64)
}

/// The text of a file with these lines.
pub fn file_of(lines: impl IntoIterator<Item: AsRef<str>>) -> String {
    lines.into_iter().fold(String::new(), |text, line| text + line.as_ref() + "\n")
}

impl Args {
    /// A required [`word`].
    pub fn word(&self, name: &str, signs: &str) -> Result<String, ArgumentError> {
        word(name, &self.required_text(name)?, signs)
    }

    /// An optional [`line`].
    pub fn line(&self, name: &str) -> Result<Option<String>, ArgumentError> {
        self.text(name)?.map(|text| line(name, &text)).transpose()
    }

    /// The same, where an empty text and `False` count as not given: templates write these.
    pub fn filled_line(&self, name: &str) -> Result<Option<String>, ArgumentError> {
        self.filled(name).map_or(Ok(None), |_| self.line(name))
    }

    /// A list, or a text with commas.
    pub fn items(&self, name: &str) -> Result<Vec<String>, ArgumentError> {
        let Some(value) = self.filled(name) else { return Ok(Vec::new()) };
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

    /// Of pairs of parameter and switch, the switches whose parameter is true.
    pub fn switches(
        &self,
        table: &[(&str, &'static str)],
    ) -> Result<Vec<&'static str>, ArgumentError> {
        let set = table.iter().map(|(name, switch)| Ok(self.flag(name, false)?.then_some(*switch)));
        set.filter_map(Result::transpose).collect()
    }

    /// Of pairs of parameter and option, `option=value` for each value that the parameter has.
    pub fn options(&self, table: &[(&str, &str)]) -> Result<Vec<String>, ArgumentError> {
        let mut words = Vec::new();
        for (name, option) in table.iter().filter(|(name, _)| self.filled(name).is_some()) {
            for value in self.texts(name)?.iter().filter(|value| !value.is_empty()) {
                words.push(format!("{option}={}", line(name, value)?));
            }
        }
        Ok(words)
    }
}
