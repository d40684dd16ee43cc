//! The `file.replace` state, which applies a substitution to a whole file, as Python's `re.sub`
//! does.

use super::text::BackupStyle;
use super::{TextFile, absolute_path_arg, text};
use crate::python::{self, Regex};
use crate::{Args, ArgumentError, CheckOutcome, CheckResult, Host};

const UNCHANGED: &str = "No changes needed to be made";

/// Checks the `file.replace` state by computing the file's new text.
///
/// If the pattern does not match, `append_if_not_found` or `prepend_if_not_found` adds a line,
/// unless the file already has that line.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let pattern = regex(args, &args.required_text("pattern")?)?;
    let replacement = args.get("repl").map(python::text).ok_or_else(|| {
        ArgumentError("repl is missing; specify the text that replaces the pattern".into())
    })?;
    let if_not_found = args.at_most_one(&["append_if_not_found", "prepend_if_not_found"])?;

    let Some(file) = TextFile::read(host, args, &name)? else {
        return if args.flag("ignore_if_missing", false)? {
            CheckOutcome::in_sync(UNCHANGED)
        } else {
            text::not_found(&name)
        };
    };

    let line = args.get("not_found_content").map_or_else(|| replacement.clone(), python::text);
    let new = if pattern.is_match(&file.text)? {
        let replacement = if args.flag("backslash_literal", false)? {
            replacement.replace('\\', r"\\")
        } else {
            replacement
        };
        pattern.replace(&file.text, &replacement, args.integer("count")?.unwrap_or(0))?
    } else {
        match if_not_found {
            None => file.text.clone(),
            // The file already has the line.
            Some(_)
                if regex(args, &format!("(?m)^{}\\r?$", Regex::escape(&line)))?
                    .is_match(&file.text)? =>
            {
                file.text.clone()
            }
            Some("append_if_not_found") => text::appended(&file.text, &(line + "\n")),
            Some(_) => format!("{line}\n{}", file.text),
        }
    };

    file.with_backup(BackupStyle::Linked)?.plan_content(new, UNCHANGED, "Changes were made")
}

/// Compiles `pattern` with the flags in the `flags` argument. The default is multi-line mode.
///
/// Fails if the pattern or a flag is invalid.
pub(super) fn regex(args: &Args, pattern: &str) -> Result<Regex, ArgumentError> {
    args.get("flags").map_or_else(
        || Regex::multiline(pattern),
        |_| Regex::with_flags(pattern, args.list("flags")),
    )
}
