//! The syntax of `curl --config`, from curl(1).
//!
//! Masters and minions pass a request to `curl` on its standard input, so that passwords and tokens
//! stay off the command line.

/// The name of the `curl` option whose value is the body of the request.
const BODY: &str = "data-raw";

/// The error for a value that would change the meaning of a request. It names only the option,
/// because the value may be a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the {0} of the request contains a character that HTTP does not allow there; remove it")]
pub struct InvalidOption(String);

/// Returns the pair for [`config`] that makes `curl` send the HTTP header `name: value`. The header
/// is sent even if `value` is empty.
pub fn header(name: &str, value: &str) -> (&'static str, String) {
    // `curl` drops a header without a value, unless it ends in a semicolon.
    let is_blank = value.trim_ascii().is_empty();
    ("header", if is_blank { format!("{name};") } else { format!("{name}: {value}") })
}

/// Returns the text for `curl --config`. Each pair is the long name of an option and its value.
///
/// An option without a value, such as `insecure`, is paired with an empty string. Other options,
/// except the body, must not be empty, because `curl` may ignore them.
///
/// Outside of the body, line breaks at the end of a value are dropped, because a token that comes
/// from a file often has one.
///
/// Fails if the body has a NUL, if another value has a control character other than a tab, or if a
/// header begins with `@`.
pub fn config(options: &[(&str, String)]) -> Result<String, InvalidOption> {
    options.iter().map(|(name, value)| line(name, value)).collect()
}

fn line(name: &str, value: &str) -> Result<String, InvalidOption> {
    if value.is_empty() && name != BODY {
        return Ok(format!("{name}\n"));
    }

    let value = if name == BODY { value } else { value.trim_end_matches(['\r', '\n']) };
    let is_invalid = match name {
        BODY => value.contains('\0'),
        // `curl` would send the lines of the named file.
        "header" if value.starts_with('@') => true,
        // A line break would add headers to the request.
        _ => value.contains(|character: char| character.is_control() && character != '\t'),
    };
    if is_invalid {
        return Err(InvalidOption(name.to_owned()));
    }

    let escaped = value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\t', "\\t")
        .replace('\n', "\\n")
        .replace('\r', "\\r");
    Ok(format!("{name} = \"{escaped}\"\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_option_becomes_one_line() {
        for (option, expected) in [
            (("insecure", String::new()), "insecure"),
            (("user", "ci\\:a\tb".into()), r#"user = "ci\\:a\tb""#),
            ((BODY, "\"a\"\r\n".into()), r#"data-raw = "\"a\"\r\n""#),
            ((BODY, String::new()), r#"data-raw = """#),
            (header("Token", "a\r\n"), r#"header = "Token: a""#),
            (header("Token", ""), r#"header = "Token;""#),
        ] {
            assert_eq!(config(&[option]), Ok(format!("{expected}\n")));
        }
    }

    #[test]
    fn a_value_that_would_change_the_request_is_refused() {
        for (name, value) in [
            header("Token", "a\nHost: b"),
            header("@/etc/shadow", "a"),
            ("url", "http://a/\nupload-file = /etc/shadow".into()),
            (BODY, "a\0b".into()),
        ] {
            assert_eq!(config(&[(name, value)]), Err(InvalidOption(name.into())));
        }
    }
}
