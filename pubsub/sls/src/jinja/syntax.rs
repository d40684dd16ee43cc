//! Syntax checks for SLS files that need no minion.

use super::document::RenderedText;
use super::{environment, rewrite};
use crate::error::{Error, SourceLocation};
use crate::guard::Guard;

/// Checks the syntax of the SLS file at `path` without running any of it. A file that uses other
/// renderers, or sets its own Jinja options, is not checked.
///
/// Fails if the file could not render for any minion: it is not UTF-8, its Jinja does not parse, or
/// it has no Jinja and is not valid YAML or JSON.
pub fn check_syntax(path: &str, content: &[u8]) -> Result<(), Error> {
    let at_line = |line| SourceLocation::new(path.into(), line);
    let source = std::str::from_utf8(content).map_err(|error| {
        at_line(content[..error.valid_up_to()].split(|byte| *byte == b'\n').count())
            .error("the file is not valid UTF-8; convert it to UTF-8")
    })?;

    // A `#!` line names the pipeline of renderers.
    let source = super::normalize_line_breaks(source);
    let (pipe, source) = match super::own_pipe(&source) {
        Some(pipe) => (pipe, &source["#!".len() + pipe.len()..]),
        None => ("jinja|yaml", &*source),
    };

    let has_jinja = ["{{", "{%", "{#"].iter().any(|mark| source.contains(mark));
    let as_rendered = || RenderedText::new(path, source.into(), Vec::new());

    // A template can only be parsed as Jinja, because its output depends on the minion. A file
    // without Jinja tags is its own output, so it is parsed as data.
    match super::renderer_names(pipe).collect::<Vec<_>>()[..] {
        _ if source.trim_start().starts_with("#jinja2:") => Ok(()),
        ["jinja", ..] if has_jinja => {
            let template = rewrite::rewrite(source, 1, &rewrite::Syntax::new(&Default::default()))
                .map_err(|(line, cause)| at_line(line).error(cause))?;
            let parsed = minijinja::Environment::empty()
                .template_from_named_str(path, &template.source)
                .map(drop);
            parsed.map_err(|error| environment::locate_error(&error, path))
        }
        ["jinja", "yaml", ..] | ["yaml", ..] => {
            as_rendered().into_yaml(&Guard::default()).map(drop)
        }
        ["jinja", "json", ..] | ["json", ..] => {
            as_rendered().into_json(&Guard::default()).map(drop)
        }
        _ => Ok(()),
    }
}
