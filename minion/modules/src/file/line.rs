//! The `file.line` state, which inserts, replaces or deletes one line. The line is located by a
//! pattern or by its neighbouring lines.
//!
//! A line that is already in the right position is not inserted again, even if its indentation
//! differs.

use super::text::BackupStyle;
use super::{Ownership, TextFile, absolute_path_arg, diff, ownership, text};
use crate::python::{self, Regex};
use crate::{Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, StateResult};
use saltern_wire::Map;

/// Checks the `file.line` state by computing the file's new text, owner and mode.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let ownership = Ownership::read(args)?.with_mode(ownership::mode(args, "file_mode")?);
    let metadata = host.metadata(&name)?;
    if metadata.is_none() && !args.flag("create", false)? {
        return text::not_found(&name);
    }

    // In this state, `backup` is a switch, and the backup's suffix is a timestamp.
    let args = args.clone().with("backup", args.non_empty("backup").map(|_| backup_suffix(host)));
    let file = TextFile::read_or_empty(host, &args, &name)?.with_backup(BackupStyle::BesideFile)?;
    let new = edit_text(&args, &file.text)?;

    let mut changes = match &metadata {
        Some(metadata) => ownership.changes(host, metadata),
        None => Map::from_iter([("new".into(), name.clone().into())]),
    };

    if new != file.text {
        changes.insert(
            "diff".into(),
            diff::describe_change(&args, file.text.as_bytes(), new.as_bytes())?.into(),
        );
    }

    if changes.is_empty() {
        return CheckOutcome::in_sync("No changes needed to be made");
    }

    CheckOutcome::needs_change(
        StateResult::new("Changes would be made", changes.clone()),
        move |host| {
            file.write_with(host, &new, ownership.permissions(host)?)?;
            Ok(StateResult::new("Changes were made", changes))
        },
    )
}

/// Returns the suffix for a backup file, which is the current UTC time.
fn backup_suffix(host: &Host) -> String {
    let micros = i64::try_from(host.context.clock.wall_unix_micros()).unwrap_or_default();
    jiff::Timestamp::from_microsecond(micros)
        .unwrap_or_default()
        .strftime(".%Y-%m-%d-%H-%M-%S")
        .to_string()
}

/// Returns the file content `text` after the edit that the arguments of `file.line` describe.
///
/// Fails if `mode` or `content` is missing, or if the position of the line is unknown or ambiguous.
fn edit_text(args: &Args, text: &str) -> Result<String, FunctionError> {
    let mode = args.choice("mode", &["ensure", "insert", "replace", "delete"])?;
    let mode = mode.ok_or_else(|| {
        ArgumentError("mode is required; set it to ensure, insert, replace or delete".into())
    })?;
    let content = args.get("content").map(python::text).or((mode == "delete").then(String::new));
    let content =
        content.ok_or_else(|| ArgumentError(format!("content is required when mode is {mode}")))?;

    let lines = text.split_inclusive('\n').map(Into::into).collect();
    let omits_final_newline = !text.is_empty() && !text.ends_with('\n');
    let mut edit =
        LineEdit { lines, content, indents: args.flag("indent", true)?, omits_final_newline };

    // An insertion at the start or end does nothing if the content is already there.
    match (mode, args.choice("location", &["start", "end"])?) {
        ("insert", Some("start")) if !edit.has_content_at(0) => {
            edit.lines.insert(0, edit.content.trim_end().into())
        }
        ("insert", Some("end")) if !edit.has_content_before(edit.lines.len()) => edit.append(),
        ("insert", Some(_)) => {}
        ("insert" | "ensure", _) => edit.insert_by_neighbours(args, mode == "ensure")?,
        _ => edit.replace_or_delete(args, mode == "delete")?,
    }

    Ok(edit.into_text(text))
}

/// An edit of a file's lines in progress.
struct LineEdit {
    /// The lines of the file, with their line endings. New lines get theirs in `into_text`.
    lines: Vec<String>,
    /// The text to insert or to replace a line with. It may span several lines.
    content: String,
    /// Whether the content takes the indentation of a neighbouring line.
    indents: bool,
    /// Whether the last line is left without a line ending.
    omits_final_newline: bool,
}

impl LineEdit {
    /// Replaces the first line that matches the `match` argument with the content. If `deletes` is
    /// set, removes that line and all identical lines instead.
    ///
    /// Without `match`, `before` and `after`, the content itself is the pattern. Does nothing if no
    /// line matches.
    fn replace_or_delete(&mut self, args: &Args, deletes: bool) -> Result<(), FunctionError> {
        let has_neighbour = args.get("before").or(args.get("after")).is_some();
        let pattern = args
            .non_empty_text("match")?
            .or_else(|| (!has_neighbour).then(|| self.content.clone()));
        let Some(&index) = self.find(pattern)?.first() else { return Ok(()) };
        if deletes {
            let matched = self.lines[index].clone();
            self.lines.retain(|line| *line != matched);
        } else {
            self.lines[index] = self.indented_as(index);
        }
        Ok(())
    }

    /// Inserts the line's content next to the lines that the `after` and `before` arguments match,
    /// unless it is already there. `ensures` is true for `mode: ensure`, which may also replace a
    /// single line between the two.
    ///
    /// Fails if neither argument matches a line, or if one matches several.
    fn insert_by_neighbours(&mut self, args: &Args, ensures: bool) -> Result<(), FunctionError> {
        // Find the position of the new line, and the line to copy its indentation from.
        let (index, indent_from) =
            match (self.neighbour(args, "after")?, self.neighbour(args, "before")?) {
                (Some(after), Some(before)) if ensures => {
                    return self.ensure_between(after, before);
                }
                (_, Some(before)) if self.has_content_before(before) => return Ok(()),
                (_, Some(before)) if ensures => {
                    (before, before.checked_sub(1).unwrap_or(self.lines.len()))
                }
                (_, Some(before)) => (before, before),
                (Some(after), None) if self.has_content_at(after + 1) => return Ok(()),
                (Some(after), None) => (after + 1, after),
                (None, None) => {
                    return Err(FunctionError::Failed(
                        "Cannot insert the line: no line of the file matches the 'before' or \
                         'after' argument. Set one of them to a pattern that matches exactly one \
                         line"
                            .into(),
                    ));
                }
            };

        self.lines.insert(index, self.indented_as(indent_from));
        Ok(())
    }

    /// Makes the content the line between the lines with the indexes `after` and `before`, by
    /// inserting it or by replacing the one line that is there.
    ///
    /// Fails if the two lines are in the wrong order, or if there are several lines between them
    /// and none is the content.
    fn ensure_between(&mut self, after: usize, before: usize) -> Result<(), FunctionError> {
        match before.checked_sub(after) {
            Some(1) => self.lines.insert(before, self.indented_as(after)),
            Some(2) => self.lines[after + 1] = self.indented_as(after),
            _ if (after + 1..before).any(|index| self.has_content_at(index)) => {}
            _ => {
                return Err(FunctionError::Failed(
                    "Cannot insert the line: the line that matches 'after' must come before the \
                     line that matches 'before', with at most one line between them"
                        .into(),
                ));
            }
        }
        Ok(())
    }

    /// Appends the content as the last line, without a line ending. As in Salt, an empty line is
    /// inserted before it if the file ended with a line ending.
    fn append(&mut self) {
        self.omits_final_newline = true;
        if self.lines.last().is_some_and(|last| last.ends_with('\n')) {
            self.lines.push(String::new());
        }
        self.lines.push(self.indented_as(self.lines.len().saturating_sub(1)));
    }

    /// Returns the index of the line that matches the argument `side`, which is `after` or
    /// `before`. Fails if several lines match.
    fn neighbour(&self, args: &Args, side: &str) -> Result<Option<usize>, FunctionError> {
        match self.find(args.non_empty_text(side)?)?[..] {
            [] => Ok(None),
            [index] => Ok(Some(index)),
            _ => Err(FunctionError::Failed(format!(
                "Several lines match the '{side}' argument: use a pattern that matches exactly \
                 one line"
            ))),
        }
    }

    /// Returns the indexes of the lines that contain `pattern`, either literally or as a regular
    /// expression. A missing or empty pattern matches nothing.
    fn find(&self, pattern: Option<String>) -> Result<Vec<usize>, FunctionError> {
        let Some(pattern) = pattern.filter(|pattern| !pattern.is_empty()) else {
            return Ok(Vec::new());
        };

        let dot_matches_newline = "S";
        let regex = Regex::with_flags(&pattern, &[dot_matches_newline.into()])?;
        let mut indexes = Vec::new();
        for (index, line) in self.lines.iter().enumerate() {
            if line.contains(&pattern) || regex.is_match(line)? {
                indexes.push(index);
            }
        }
        Ok(indexes)
    }

    fn content_lines(&self) -> Vec<&str> {
        self.content.trim().split('\n').map(str::trim).collect()
    }

    /// Returns whether the content is already in the file starting at line `index`, ignoring
    /// surrounding whitespace.
    fn has_content_at(&self, index: usize) -> bool {
        let content = self.content_lines();
        self.lines.iter().skip(index).take(content.len()).map(|line| line.trim()).eq(content)
    }

    /// Returns whether the content is already in the file directly before line `index`.
    fn has_content_before(&self, index: usize) -> bool {
        index.checked_sub(self.content_lines().len()).is_some_and(|from| self.has_content_at(from))
    }

    /// Returns the content with the indentation of the line whose index is `model`. Returns it
    /// unchanged if `indent` is off or the file is empty.
    fn indented_as(&self, model: usize) -> String {
        if !self.indents || self.lines.is_empty() {
            return self.content.clone();
        }

        let model = self.lines.get(model).map_or("", String::as_str);
        model
            .chars()
            .take_while(|c| " \t".contains(*c))
            .chain(self.content.trim_start().chars())
            .collect()
    }

    /// Joins the lines into the new file content. New lines get the style of line ending that the
    /// previous content `old` uses.
    fn into_text(mut self, old: &str) -> String {
        let line_break = if old.contains("\r\n") { "\r\n" } else { "\n" };
        for line in self
            .lines
            .iter_mut()
            .rev()
            .skip(self.omits_final_newline.into())
            .filter(|line| !line.ends_with('\n'))
        {
            *line = format!("{}{line_break}", line.trim_end());
        }
        self.lines.concat()
    }
}
