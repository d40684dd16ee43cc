//! The states that add lines to a file or switch them on and off: `file.append`, `file.prepend`,
//! `file.comment` and `file.uncomment`.

use super::text::BackupStyle;
use super::{TextFile, absolute_path_arg, text};
use crate::python::{self, Regex};
use crate::{Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host};

/// Checks the `file.append` state, which adds the pieces of text that the file does not contain yet
/// to its end.
pub(super) fn append(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let file = TextFile::read_or_empty(host, args, &name)?;
    let chunks = match chunks(host, args) {
        Ok(chunks) => chunks,
        Err(failure) => return file.handle_source_error(failure),
    };
    let addition = missing_chunks(args, &file.text, chunks)?;
    let new = text::appended(&file.text, &addition);
    let outcome = file.plan_content(
        new,
        &format!("File {name} is in correct state"),
        &format!("Appended {} lines", addition.lines().count()),
    )?;
    Ok(with_encoding_warning(outcome, args, &addition))
}

/// Checks the `file.prepend` state, which adds the pieces of text that the file does not contain
/// yet to its beginning. With `header`, all the text is added unless the file already begins with
/// it.
pub(super) fn prepend(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let file = TextFile::read_or_empty(host, args, &name)?;
    let chunks = match chunks(host, args) {
        Ok(chunks) => chunks,
        Err(failure) => return file.handle_source_error(failure),
    };

    let addition = if args.flag("header", false)? {
        let header: String =
            chunks.iter().map(|chunk| python::normalize_line_endings(chunk)).collect();
        if python::normalize_line_endings(&file.text).starts_with(&header) {
            String::new()
        } else {
            header
        }
    } else {
        missing_chunks(args, &file.text, chunks)?
    };

    let new = format!("{addition}{}", file.text);
    let outcome = file.plan_content(
        new,
        &format!("File {name} is in correct state"),
        &format!("Prepended {} lines", addition.lines().count()),
    )?;
    Ok(with_encoding_warning(outcome, args, &addition))
}

/// Adds a warning to `outcome` if the argument `encoding` makes the bytes of `addition` differ from
/// UTF-8, which Salt 3006 would write.
fn with_encoding_warning(outcome: CheckOutcome, args: &Args, addition: &str) -> CheckOutcome {
    let differs = args.non_empty("encoding").is_some()
        && text::encode(args, addition).is_ok_and(|bytes| bytes != addition.as_bytes());
    if !differs {
        return outcome;
    }
    outcome.with_warning("The new text has the file's encoding. Salt 3006 adds it as UTF-8")
}

/// Returns the pieces of text to add: the rendered sources, or else the items of `text`. Each piece
/// is searched for in the file as a unit.
fn chunks(host: &Host, args: &Args) -> Result<Vec<String>, FunctionError> {
    match text::render_sources(host, args)? {
        texts if !texts.is_empty() => Ok(texts),
        _ if args.get("text").is_none() => {
            Err(ArgumentError("one of text, source and sources is required".into()).into())
        }
        _ => Ok(args.list("text").iter().map(python::text).collect()),
    }
}

/// Returns the `chunks` that `text` does not contain yet, joined as complete lines.
fn missing_chunks(args: &Args, text: &str, chunks: Vec<String>) -> Result<String, FunctionError> {
    let ignores_whitespace = args.flag("ignore_whitespace", true)?;
    let mut lines = String::new();
    for chunk in chunks {
        // Salt treats the chunk only as a regular expression here, so it adds text like `a (b)`
        // again on every run. Try a literal match first to avoid that.
        let is_present = if ignores_whitespace {
            contains_ignoring_whitespace(text, &chunk)
        } else {
            text.contains(&chunk)
                || Regex::multiline(&chunk).map_or(Ok(false), |regex| regex.is_match(text))?
        };

        if !is_present {
            lines += &python::normalize_line_endings(&chunk);
        }
    }

    Ok(lines)
}

/// Returns whether one or more complete lines of `text` consist of the words of `chunk`. Any amount
/// of whitespace, or none, may separate the words.
fn contains_ignoring_whitespace(text: &str, chunk: &str) -> bool {
    let mut line_starts =
        [0].into_iter().chain(text.match_indices('\n').map(|(index, _)| index + 1));
    line_starts.any(|start| {
        let rest = chunk
            .split_ascii_whitespace()
            .try_fold(&text[start..], |rest, word| rest.trim_ascii_start().strip_prefix(word));
        rest.is_some_and(|rest| rest.lines().next().is_none_or(|end| end.trim_ascii().is_empty()))
    })
}

/// Checks the `file.comment` state, which puts the comment character before each line that matches
/// `regex`.
///
/// Fails if no line matches in either commented or uncommented form, unless `ignore_missing` is
/// set.
pub(super) fn comment(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let pattern = CommentPattern::read(args)?;
    let Some(file) = TextFile::read(host, args, &name)? else { return text::not_found(&name) };

    // A pattern that is not anchored with `^` also matches indented lines.
    let indent =
        if pattern.regex.trim_start_matches("(?i)").starts_with('^') { "" } else { r"\s*" };
    let comment_char = &pattern.comment_char;
    let uncommented = pattern.with_prefix(indent)?;
    let mut new = String::new();
    for line in file.text.split_inclusive('\n') {
        let needs_comment =
            !line.trim_start().starts_with(comment_char) && uncommented.matches_at_start(line)?;
        new.extend([if needs_comment { comment_char } else { "" }, line]);
    }

    // If nothing changed, the pattern must at least match a line that is already commented.
    if new == file.text
        && !pattern.with_prefix(&(Regex::escape(comment_char) + indent))?.is_match(&new)?
    {
        if args.flag("ignore_missing", false)? {
            return CheckOutcome::in_sync("Pattern not found and ignore_missing set to True");
        }
        return pattern.not_found();
    }

    // The two texts are the state's comment if nothing changes, and after a change.
    file.with_backup(BackupStyle::BesideFile)?.plan_content(
        new,
        "Pattern already commented",
        "Commented lines successfully",
    )
}

/// Checks the `file.uncomment` state, which removes the comment character from each commented line
/// that matches `regex`.
///
/// Fails if no line matches in either commented or uncommented form.
pub(super) fn uncomment(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let pattern = CommentPattern::read(args)?;

    let Some(file) = TextFile::read(host, args, &name)? else { return text::not_found(&name) };
    let commented =
        pattern.with_prefix(&format!("{}\\s*", Regex::escape(&pattern.comment_char)))?;
    let mut new = String::new();
    for line in file.text.split_inclusive('\n') {
        new += if commented.matches_at_start(line)? {
            line.trim_start_matches(|character| pattern.comment_char.contains(character))
        } else {
            line
        };
    }

    if new == file.text && !pattern.with_prefix("^[ \t]*")?.is_match(&new)? {
        return pattern.not_found();
    }

    file.with_backup(BackupStyle::BesideFile)?.plan_content(
        new,
        "Pattern already uncommented",
        "Uncommented lines successfully",
    )
}

/// The `regex` and `char` arguments of `file.comment` and `file.uncomment`.
struct CommentPattern {
    regex: String,
    /// The text that starts a comment, `#` by default.
    comment_char: String,
}

impl CommentPattern {
    fn read(args: &Args) -> Result<Self, ArgumentError> {
        Ok(Self {
            regex: args.required_text("regex")?,
            comment_char: args.non_empty_text("char")?.unwrap_or_else(|| "#".into()),
        })
    }

    /// Compiles the pattern with `prefix` in place of its leading `^`. An inline flag such as
    /// `(?i)` stays at the front.
    fn with_prefix(&self, prefix: &str) -> Result<Regex, ArgumentError> {
        let flags = ["(?i)", "(?m)", "(?s)", "(?x)"]
            .into_iter()
            .find(|flags| self.regex.starts_with(flags))
            .unwrap_or("");
        Regex::multiline(&format!(
            "{flags}{prefix}(?:{})",
            self.regex[flags.len()..].trim_start_matches('^')
        ))
    }

    /// Returns the check result for a pattern that matches no line: a missing prerequisite, which
    /// an earlier state could still provide.
    fn not_found(&self) -> CheckResult {
        CheckOutcome::missing_prerequisite(format!("{}: Pattern not found", self.regex))
    }
}
