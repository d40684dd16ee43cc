//! The `file.blockreplace` state, which manages the lines between two markers in a file.

use super::text::BackupStyle;
use super::{TextFile, absolute_path_arg, accumulated, text};
use crate::python::Regex;
use crate::{Args, CheckResult, FunctionError, Host};

/// The mutually exclusive arguments that select where a missing block is inserted.
const PLACEMENT_ARGUMENTS: [&str; 4] =
    ["append_if_not_found", "prepend_if_not_found", "insert_before_match", "insert_after_match"];

/// A managed block of text: its start marker, content and end marker, and the line ending of the
/// file that it goes into.
struct Block {
    start: String,
    content: String,
    end: String,
    newline: &'static str,
}

/// Checks the `file.blockreplace` state by computing the file's new text.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    let placement = args.at_most_one(&PLACEMENT_ARGUMENTS)?;
    let Some(file) = TextFile::read(host, args, &name)? else { return text::not_found(&name) };

    // The block consists of `content`, then accumulated lines, then the text of the sources.
    let mut lines = Vec::from_iter(args.non_empty_text("content")?);
    lines.extend(accumulated::lines(host, &name, args.internal("__id__")));
    let mut content = lines.join("\n") + &text::render_sources(host, args)?.concat();
    if args.flag("append_newline", !content.ends_with('\n'))? {
        content.push('\n');
    }

    // Use the line ending of the file's first line for the whole block.
    let newline = if file.text.split_once('\n').is_some_and(|(first, _)| first.ends_with('\r')) {
        "\r\n"
    } else {
        "\n"
    };

    let block = Block {
        start: args
            .non_empty_text("marker_start")?
            .unwrap_or_else(|| "#-- start managed zone --".into()),
        content: content.replace("\r\n", "\n").replace('\n', newline),
        end: args.non_empty_text("marker_end")?.unwrap_or_else(|| "#-- end managed zone --".into()),
        newline,
    };

    let new = if file.text.contains(&block.start) {
        block.replace(&file.text)?
    } else {
        block.insert(&file.text, args, placement)?
    };
    file.with_backup(BackupStyle::BesideName)?.plan_content(
        new,
        "No changes needed to be made",
        "Changes were made",
    )
}

impl Block {
    /// Returns the file text `old` with the content of every marked block replaced. Fails if a
    /// start marker has no end marker.
    fn replace(&self, old: &str) -> Result<String, FunctionError> {
        let mut new = String::new();
        let mut is_inside = false;
        for line in old.split_inclusive('\n') {
            if !is_inside {
                new += line;
                is_inside = line.contains(&self.start);
            } else if let Some(offset) = line.find(&self.end) {
                new.extend([
                    &self.content,
                    line[offset..].trim_end_matches(['\r', '\n']),
                    self.newline,
                ]);
                is_inside = false;
            }
        }

        if is_inside {
            return Err(FunctionError::Failed(format!(
                "Unterminated marked block: the file has the start marker but no end marker. Add \
                 the line {:?} at the end of the block",
                self.end
            )));
        }

        Ok(new)
    }

    /// Returns the file text `old` with this block and its markers inserted.
    ///
    /// `placement` is the name of the argument that selects the position. Fails if there is none,
    /// or if its pattern matches no line.
    fn insert(
        &self,
        old: &str,
        args: &Args,
        placement: Option<&str>,
    ) -> Result<String, FunctionError> {
        let offset = match placement {
            None => None,
            Some("append_if_not_found") => Some(old.len()),
            Some("prepend_if_not_found") => Some(0),
            Some(argument) => {
                let line = first_matching_line(old, &Regex::new(&args.required_text(argument)?)?)?;
                line.map(
                    |line| if argument == "insert_before_match" { line.start } else { line.end },
                )
            }
        };

        let offset = offset.ok_or_else(|| {
            FunctionError::Failed(
                "Cannot edit marked block. Markers were not found in file: set append_if_not_found"
                    .into(),
            )
        })?;

        let block = [&self.start, self.newline, &self.content, &self.end, self.newline].concat();
        Ok(text::appended(&old[..offset], &block) + &old[offset..])
    }
}

/// Returns the byte range of the first line of `text` that matches `pattern`, including its line
/// ending.
fn first_matching_line(
    text: &str,
    pattern: &Regex,
) -> Result<Option<std::ops::Range<usize>>, FunctionError> {
    let mut start = 0;
    for line in text.split_inclusive('\n') {
        if pattern.is_match(line)? {
            return Ok(Some(start..start + line.len()));
        }
        start += line.len();
    }
    Ok(None)
}
