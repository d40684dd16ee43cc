//! `file.blockreplace`: the lines between two markers.

use super::text::Backup;
use super::{TextFile, absolute, accumulated, text};
use crate::python::Regex;
use crate::{Args, FunctionError, Host, Looked};

const PLACES: [&str; 4] =
    ["append_if_not_found", "prepend_if_not_found", "insert_before_match", "insert_after_match"];

/// A block, with the line ending of its file.
struct Block {
    start: String,
    content: String,
    end: String,
    newline: &'static str,
}

pub(super) fn look(host: &Host, args: &Args) -> Looked {
    let name = absolute(host, args, "name")?;
    let place = args.at_most_one(&PLACES)?;
    let Some(file) = TextFile::read(host, args, &name)? else { return text::not_found(&name) };
    let mut lines = Vec::from_iter(args.filled_text("content")?);
    lines.extend(accumulated::lines(host, &name, args.plumbing("__id__")));
    let mut content = lines.join("\n") + &text::of_sources(host, args)?.concat();
    if args.flag("append_newline", !content.ends_with('\n'))? {
        content.push('\n');
    }

    let newline = if file.text.split_once('\n').is_some_and(|(first, _)| first.ends_with('\r')) {
        "\r\n"
    } else {
        "\n"
    };

    let block = Block {
        start: args
            .filled_text("marker_start")?
            .unwrap_or_else(|| "#-- start managed zone --".into()),
        content: content.replace("\r\n", "\n").replace('\n', newline),
        end: args.filled_text("marker_end")?.unwrap_or_else(|| "#-- end managed zone --".into()),
        newline,
    };

    let new = if file.text.contains(&block.start) {
        block.replace(&file.text)?
    } else {
        block.insert(&file.text, args, place)?
    };
    file.with_backup(Backup::BesideName)?.wanted(
        new,
        "No changes needed to be made",
        "Changes were made",
    )
}

impl Block {
    fn replace(&self, old: &str) -> Result<String, FunctionError> {
        let mut new = String::new();
        let mut is_inside = false;
        for line in old.split_inclusive('\n') {
            if !is_inside {
                new += line;
                is_inside = line.contains(&self.start);
            } else if let Some(at) = line.find(&self.end) {
                new.extend([
                    &self.content,
                    line[at..].trim_end_matches(['\r', '\n']),
                    self.newline,
                ]);
                is_inside = false;
            }
        }

        if is_inside {
            return Err(FunctionError::Failed(format!(
                "Unterminated marked block: add the line {:?} where it ends",
                self.end
            )));
        }

        Ok(new)
    }

    fn insert(&self, old: &str, args: &Args, place: Option<&str>) -> Result<String, FunctionError> {
        let at = match place {
            None => None,
            Some("append_if_not_found") => Some(old.len()),
            Some("prepend_if_not_found") => Some(0),
            Some(argument) => {
                let line = first_line(old, &Regex::new(&args.required_text(argument)?)?)?;
                line.map(
                    |line| if argument == "insert_before_match" { line.start } else { line.end },
                )
            }
        };

        let at = at.ok_or_else(|| {
            FunctionError::Failed(
                "Cannot edit marked block. Markers were not found in file: set append_if_not_found"
                    .into(),
            )
        })?;

        let block = [&self.start, self.newline, &self.content, &self.end, self.newline].concat();
        Ok(text::appended(&old[..at], &block) + &old[at..])
    }
}

fn first_line(
    text: &str,
    pattern: &Regex,
) -> Result<Option<std::ops::Range<usize>>, FunctionError> {
    let mut start = 0;
    for line in text.split_inclusive('\n') {
        if pattern.is_in(line)? {
            return Ok(Some(start..start + line.len()));
        }
        start += line.len();
    }
    Ok(None)
}
