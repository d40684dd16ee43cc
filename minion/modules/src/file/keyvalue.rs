//! The `file.keyvalue` state, which edits files whose lines consist of a key, a separator and a
//! value.

use super::{TextFile, absolute_path_arg, text};
use crate::{Args, ArgumentError, CheckOutcome, CheckResult, Host, python, validate};

/// A key of a `file.keyvalue` state, with the value that the file should give it.
struct Setting {
    key: String,
    value: String,
    /// The number of further lines that should have this key. It starts at the `count` argument. A
    /// negative number means all lines that already have the key.
    lines_left: i64,
}

/// The syntax of the key-value lines in a file.
struct Syntax {
    separator: String,
    /// The characters, such as `#`, to skip before a key. If `None`, whitespace is skipped.
    uncomment: Option<String>,
    key_ignore_case: bool,
    value_ignore_case: bool,
}

/// Checks the `file.keyvalue` state by computing the file's new text.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let mut settings = settings(args)?;
    let syntax = Syntax::read(args)?;

    let is_new = host.metadata(&name)?.is_none();
    if is_new && !args.flag("create_if_missing", false)? {
        let is_ignored = args.flag("ignore_if_missing", false)?;
        return if is_ignored {
            CheckOutcome::in_sync(format!("unable to open {name}"))
        } else {
            text::not_found(&name)
        };
    }

    // Edit the existing lines. With `prune`, drop those that have none of the managed keys.
    let file = TextFile::read_or_empty(host, args, &name)?;
    let prunes = args.flag("prune", false)?;
    let mut new = String::new();
    for line in file.text.split_inclusive('\n') {
        if !prunes || settings.iter().any(|setting| syntax.begins_with(line, &setting.key)) {
            new += &syntax.edit(line, &mut settings).unwrap_or_else(|| line.into());
        }
    }

    // Add the keys that were not found often enough. `edit` counts `lines_left` down for each line
    // that it finds for a key.
    let missing = settings.iter().filter(|setting| setting.lines_left > 0);
    let missing = missing.map(|setting| syntax.line(&setting.key, &setting.value));
    if is_new || args.flag("append_if_not_found", false)? {
        new = text::appended(&new, &missing.collect::<String>());
    } else if args.flag("prepend_if_not_found", false)? {
        // Put the missing lines in front, in reverse order.
        new = missing.rev().chain([new]).collect();
    }

    file.plan_content(new, &format!("File {name} is in correct state"), "Changes were made")
}

/// Reads the managed keys from the arguments `key` and `value`, or from `key_values`.
fn settings(args: &Args) -> Result<Vec<Setting>, ArgumentError> {
    args.at_most_one(&["key", "key_values"])?;
    let mut pairs = args.mapping("key_values")?;
    pairs.extend(args.text("key")?.zip(args.get("value").cloned()));
    if pairs.is_empty() {
        return Err(ArgumentError("either key and value, or key_values, is required".into()));
    }

    let lines_left = args.integer("count")?.unwrap_or(1);
    let setting = |(key, value): (&String, _)| {
        Ok(Setting {
            key: validate::checked_line("key", key)?,
            value: validate::checked_line("value", &python::text(value))?,
            lines_left,
        })
    };
    pairs.iter().map(setting).collect()
}

impl Syntax {
    fn read(args: &Args) -> Result<Self, ArgumentError> {
        Ok(Self {
            separator: args.non_empty_line("separator")?.unwrap_or("=".into()),
            uncomment: args.text("uncomment")?,
            key_ignore_case: args.flag("key_ignore_case", false)?,
            value_ignore_case: args.flag("value_ignore_case", false)?,
        })
    }

    /// Returns the replacement for `line`, or `None` if the line stays unchanged. An empty string
    /// deletes the line.
    ///
    /// If the line has one of the keys in `settings`, it is counted against that key's
    /// `lines_left`.
    fn edit(&self, line: &str, settings: &mut [Setting]) -> Option<String> {
        let uncommented = self.strip_comment_prefix(line);
        let (key, value) = uncommented.split_once(&self.separator)?;
        let setting = settings
            .iter_mut()
            .find(|setting| text_equals(&setting.key, key, self.key_ignore_case))?;
        let lines_left = setting.lines_left;
        setting.lines_left -= i64::from(lines_left > 0);

        let has_prefix = uncommented != line;
        match (has_prefix, lines_left) {
            // A commented or indented line is activated only if another line is needed.
            (true, ..=0) => None,
            // An active line beyond `count` is deleted.
            (false, 0) => Some(String::new()),
            (false, _)
                if text_equals(value.trim(), setting.value.trim(), self.value_ignore_case) =>
            {
                None
            }
            _ => Some(self.line(key, &setting.value)),
        }
    }

    /// Returns whether `line` begins with `key`, after any comment characters or indentation.
    fn begins_with(&self, line: &str, key: &str) -> bool {
        self.strip_comment_prefix(line)
            .get(..key.len())
            .is_some_and(|start| text_equals(start, key, self.key_ignore_case))
    }

    /// Returns `line` without its leading `uncomment` characters, or without its indentation if
    /// none are set.
    fn strip_comment_prefix<'a>(&self, line: &'a str) -> &'a str {
        self.uncomment.as_ref().map_or(line.trim_start(), |comment_chars| {
            line.trim_start_matches(|c| comment_chars.contains(c))
        })
    }

    fn line(&self, key: &str, value: &str) -> String {
        format!("{key}{}{value}\n", self.separator)
    }
}

fn text_equals(one: &str, other: &str, ignore_case: bool) -> bool {
    one == other || ignore_case && one.to_lowercase() == other.to_lowercase()
}
