//! `file.line`: one line, found by a pattern or by its neighbours.
//!
//! **Invariant.** A line that already stands in its place, however indented, is not inserted again.

use super::text::Backup;
use super::{Ownership, TextFile, absolute, diff, ownership, text};
use crate::python::{self, Regex};
use crate::{Args, ArgumentError, Found, FunctionError, Host, Looked, StateResult};
use saltern_wire::Map;

pub(super) fn look(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    let ownership = Ownership::read(args)?.with_mode(ownership::mode(args, "file_mode")?);
    let found = host.metadata(&name)?;
    if found.is_none() && !args.flag("create", false)? {
        return text::not_found(&name);
    }

    let args = args.clone().with("backup", args.filled("backup").map(|_| backup_ending(host)));
    let file = TextFile::read_or_empty(host, &args, &name)?.with_backup(Backup::BesideFile)?;
    let new = edited(&args, &file.text)?;
    let mut changes = match &found {
        Some(found) => ownership.changes(host, found),
        None => Map::from_iter([("new".into(), name.clone().into())]),
    };

    if new != file.text {
        changes.insert(
            "diff".into(),
            diff::shown(&args, file.text.as_bytes(), new.as_bytes())?.into(),
        );
    }

    if changes.is_empty() {
        return Found::as_wanted("No changes needed to be made");
    }

    Found::differs(StateResult::new("Changes would be made", changes.clone()), move |host| {
        file.write_with(host, &new, ownership.permissions(host)?)?;
        Ok(StateResult::new("Changes were made", changes))
    })
}

fn backup_ending(host: &Host) -> String {
    let micros = i64::try_from(host.context.clock.wall_unix_micros()).unwrap_or_default();
    jiff::Timestamp::from_microsecond(micros)
        .unwrap_or_default()
        .strftime(".%Y-%m-%d-%H-%M-%S")
        .to_string()
}

fn edited(args: &Args, text: &str) -> Result<String, FunctionError> {
    let mode = args.choice("mode", &["ensure", "insert", "replace", "delete"])?;
    let mode = mode.ok_or_else(|| {
        ArgumentError("it needs a mode: ensure, insert, replace or delete".into())
    })?;
    let content = args.get("content").map(python::text).or((mode == "delete").then(String::new));
    let content = content.ok_or_else(|| ArgumentError(format!("the mode {mode} needs content")))?;

    let lines = text.split_inclusive('\n').map(Into::into).collect();
    let ends_open = !text.is_empty() && !text.ends_with('\n');
    let mut edit = Edit { lines, content, indents: args.flag("indent", true)?, ends_open };
    match (mode, args.choice("location", &["start", "end"])?) {
        ("insert", Some("start")) if !edit.stands_from(0) => {
            edit.lines.insert(0, edit.content.trim_end().into())
        }
        ("insert", Some("end")) if !edit.stands_before(edit.lines.len()) => edit.append(),
        ("insert", Some(_)) => {}
        ("insert" | "ensure", _) => edit.place(args, mode == "ensure")?,
        _ => edit.change_match(args, mode == "delete")?,
    }

    Ok(edit.into_text(text))
}

/// The lines of a file with their line breaks. A new line gets its break at the end.
struct Edit {
    lines: Vec<String>,
    content: String,
    indents: bool,
    /// Whether the last line stays without a break.
    ends_open: bool,
}

impl Edit {
    fn change_match(&mut self, args: &Args, deletes: bool) -> Result<(), FunctionError> {
        let has_neighbour = args.get("before").or(args.get("after")).is_some();
        let pattern =
            args.filled_text("match")?.or_else(|| (!has_neighbour).then(|| self.content.clone()));
        let Some(&at) = self.find(pattern)?.first() else { return Ok(()) };
        if deletes {
            let matched = self.lines[at].clone();
            self.lines.retain(|line| *line != matched);
        } else {
            self.lines[at] = self.indented_as(at);
        }
        Ok(())
    }

    /// Puts the line beside the neighbours that `after` and `before` name.
    fn place(&mut self, args: &Args, ensures: bool) -> Result<(), FunctionError> {
        // Where it goes, and the line whose indentation it takes.
        let (at, model) = match (self.neighbour(args, "after")?, self.neighbour(args, "before")?) {
            (Some(after), Some(before)) if ensures => return self.ensure_between(after, before),
            (_, Some(before)) if self.stands_before(before) => return Ok(()),
            (_, Some(before)) if ensures => {
                (before, before.checked_sub(1).unwrap_or(self.lines.len()))
            }
            (_, Some(before)) => (before, before),
            (Some(after), None) if self.stands_from(after + 1) => return Ok(()),
            (Some(after), None) => (after + 1, after),
            (None, None) => {
                return Err(FunctionError::Failed(
                    "No line matches before or after, so the new one has no place".into(),
                ));
            }
        };

        self.lines.insert(at, self.indented_as(model));
        Ok(())
    }

    fn ensure_between(&mut self, after: usize, before: usize) -> Result<(), FunctionError> {
        match before.checked_sub(after) {
            Some(1) => self.lines.insert(before, self.indented_as(after)),
            Some(2) => self.lines[after + 1] = self.indented_as(after),
            _ if (after + 1..before).any(|at| self.stands_from(at)) => {}
            _ => {
                return Err(FunctionError::Failed(
                    "At most one line may stand between after and before".into(),
                ));
            }
        }
        Ok(())
    }

    /// As in Salt, an empty line comes between where the file ends with a line break, and the new
    /// one gets none.
    fn append(&mut self) {
        self.ends_open = true;
        if self.lines.last().is_some_and(|last| last.ends_with('\n')) {
            self.lines.push(String::new());
        }
        self.lines.push(self.indented_as(self.lines.len().saturating_sub(1)));
    }

    fn neighbour(&self, args: &Args, side: &str) -> Result<Option<usize>, FunctionError> {
        match self.find(args.filled_text(side)?)?[..] {
            [] => Ok(None),
            [at] => Ok(Some(at)),
            _ => Err(FunctionError::Failed(format!(
                "Several lines match {side}: make its pattern narrower"
            ))),
        }
    }

    /// The lines that hold `pattern`, as a regular expression or as it is.
    fn find(&self, pattern: Option<String>) -> Result<Vec<usize>, FunctionError> {
        let Some(pattern) = pattern.filter(|pattern| !pattern.is_empty()) else {
            return Ok(Vec::new());
        };

        let regex = Regex::with_flags(&pattern, &["S".into()])?;
        let mut found = Vec::new();
        for (at, line) in self.lines.iter().enumerate() {
            if line.contains(&pattern) || regex.is_in(line)? {
                found.push(at);
            }
        }
        Ok(found)
    }

    fn content_lines(&self) -> Vec<&str> {
        self.content.trim().split('\n').map(str::trim).collect()
    }

    fn stands_from(&self, at: usize) -> bool {
        let wanted = self.content_lines();
        self.lines.iter().skip(at).take(wanted.len()).map(|line| line.trim()).eq(wanted)
    }

    fn stands_before(&self, at: usize) -> bool {
        at.checked_sub(self.content_lines().len()).is_some_and(|from| self.stands_from(from))
    }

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

    /// With the line breaks of `old`.
    fn into_text(mut self, old: &str) -> String {
        let line_break = if old.contains("\r\n") { "\r\n" } else { "\n" };
        for line in self
            .lines
            .iter_mut()
            .rev()
            .skip(self.ends_open.into())
            .filter(|line| !line.ends_with('\n'))
        {
            *line = format!("{}{line_break}", line.trim_end());
        }
        self.lines.concat()
    }
}
