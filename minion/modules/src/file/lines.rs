//! States about single lines: `file.append`, `prepend`, `comment` and `uncomment`.

use super::text::Backup;
use super::{TextFile, absolute, text};
use crate::python::{self, Regex};
use crate::{Args, ArgumentError, Found, FunctionError, Host, Looked};

pub(super) fn append(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    let file = TextFile::read_or_empty(host, args, &name)?;
    let chunks = match chunks(host, args) {
        Ok(chunks) => chunks,
        Err(failure) => return file.without_source(failure),
    };
    let more = lacking(args, &file.text, chunks)?;
    let new = text::appended(&file.text, &more);
    file.wanted(
        new,
        &format!("File {name} is in correct state"),
        &format!("Appended {} lines", more.lines().count()),
    )
}

pub(super) fn prepend(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    let file = TextFile::read_or_empty(host, args, &name)?;
    let chunks = match chunks(host, args) {
        Ok(chunks) => chunks,
        Err(failure) => return file.without_source(failure),
    };

    let more = if args.flag("header", false)? {
        let header: String = chunks.iter().map(|chunk| python::whole_lines(chunk)).collect();
        if python::whole_lines(&file.text).starts_with(&header) { String::new() } else { header }
    } else {
        lacking(args, &file.text, chunks)?
    };

    let new = format!("{more}{}", file.text);
    file.wanted(
        new,
        &format!("File {name} is in correct state"),
        &format!("Prepended {} lines", more.lines().count()),
    )
}

/// The pieces of text that are each looked for as a whole.
fn chunks(host: &Host, args: &Args) -> Result<Vec<String>, FunctionError> {
    match text::of_sources(host, args)? {
        texts if !texts.is_empty() => Ok(texts),
        _ if args.get("text").is_none() => {
            Err(ArgumentError("it needs text, source or sources".into()).into())
        }
        _ => Ok(args.list("text").iter().map(python::text).collect()),
    }
}

/// The lines of those chunks that `text` lacks.
fn lacking(args: &Args, text: &str, chunks: Vec<String>) -> Result<String, FunctionError> {
    let is_loose = args.flag("ignore_whitespace", true)?;
    let mut lines = String::new();
    for chunk in chunks {
        // Salt reads an exact chunk as a regular expression, and so adds `a (b)` in every run.
        let is_there = if is_loose {
            has_words(text, &chunk)
        } else {
            text.contains(&chunk)
                || Regex::multiline(&chunk).map_or(Ok(false), |regex| regex.is_in(text))?
        };

        if !is_there {
            lines += &python::whole_lines(&chunk);
        }
    }

    Ok(lines)
}

/// Whether whole lines of `text` are the words of `chunk`, with any white space between them, or
/// none.
fn has_words(text: &str, chunk: &str) -> bool {
    let mut starts = [0].into_iter().chain(text.match_indices('\n').map(|(at, _)| at + 1));
    starts.any(|start| {
        let rest = chunk
            .split_ascii_whitespace()
            .try_fold(&text[start..], |rest, word| rest.trim_ascii_start().strip_prefix(word));
        rest.is_some_and(|rest| rest.lines().next().is_none_or(|end| end.trim_ascii().is_empty()))
    })
}

pub(super) fn comment(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    let pattern = CommentPattern::read(args)?;
    let Some(file) = TextFile::read(host, args, &name)? else { return text::not_found(&name) };
    let indent =
        if pattern.regex.trim_start_matches("(?i)").starts_with('^') { "" } else { r"\s*" };
    let sign = &pattern.sign;
    let active = pattern.behind(indent)?;
    let mut new = String::new();
    for line in file.text.split_inclusive('\n') {
        let is_active = !line.trim_start().starts_with(sign) && active.begins(line)?;
        new.extend([if is_active { sign } else { "" }, line]);
    }

    if new == file.text && !pattern.behind(&(Regex::escape(sign) + indent))?.is_in(&new)? {
        if args.flag("ignore_missing", false)? {
            return Found::as_wanted("Pattern not found and ignore_missing set to True");
        }
        return pattern.not_found();
    }

    file.with_backup(Backup::BesideFile)?.wanted(
        new,
        "Pattern already commented",
        "Commented lines successfully",
    )
}

pub(super) fn uncomment(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    let pattern = CommentPattern::read(args)?;

    let Some(file) = TextFile::read(host, args, &name)? else { return text::not_found(&name) };
    let commented = pattern.behind(&format!("{}\\s*", Regex::escape(&pattern.sign)))?;
    let mut new = String::new();
    for line in file.text.split_inclusive('\n') {
        new += if commented.begins(line)? {
            line.trim_start_matches(|letter| pattern.sign.contains(letter))
        } else {
            line
        };
    }

    if new == file.text && !pattern.behind("^[ \t]*")?.is_in(&new)? {
        return pattern.not_found();
    }

    file.with_backup(Backup::BesideFile)?.wanted(
        new,
        "Pattern already uncommented",
        "Uncommented lines successfully",
    )
}

/// The arguments `regex` and `char`.
struct CommentPattern {
    regex: String,
    sign: String,
}

impl CommentPattern {
    fn read(args: &Args) -> Result<Self, ArgumentError> {
        Ok(Self {
            regex: args.required_text("regex")?,
            sign: args.filled_text("char")?.unwrap_or_else(|| "#".into()),
        })
    }

    /// The pattern with `prefix` in the place of its `^`.
    fn behind(&self, prefix: &str) -> Result<Regex, ArgumentError> {
        let flags = ["(?i)", "(?m)", "(?s)", "(?x)"]
            .into_iter()
            .find(|flags| self.regex.starts_with(flags))
            .unwrap_or("");
        Regex::multiline(&format!(
            "{flags}{prefix}(?:{})",
            self.regex[flags.len()..].trim_start_matches('^')
        ))
    }

    fn not_found(&self) -> Looked {
        Found::lacking(format!("{}: Pattern not found", self.regex))
    }
}
