//! What can be said of an SLS file without a minion.

use super::document::Rendered;
use super::{environment, rewrite};
use crate::error::{Error, Place};

/// Refuses the SLS at `path` if it renders for no minion: its Jinja does not parse, or it has no
/// Jinja and is no YAML. Nothing of it is run. A file for other renderers, or with Jinja options of
/// its own, passes.
pub fn check_syntax(path: &str, content: &[u8]) -> Result<(), Error> {
    let at = |line| Place { file: path.into(), line };
    let source = std::str::from_utf8(content).map_err(|error| {
        at(content[..error.valid_up_to()].split(|byte| *byte == b'\n').count())
            .refuse("this is not UTF-8")
    })?;
    let source = source.replace("\r\n", "\n");
    let first = source.lines().next().unwrap_or_default();
    let (pipe, source) = match first.strip_prefix("#!").filter(|pipe| !pipe.starts_with('/')) {
        Some(pipe) => (pipe, &source[first.len()..]),
        None => ("jinja|yaml", source.as_str()),
    };

    let has_jinja = ["{{", "{%", "{#"].iter().any(|mark| source.contains(mark));
    let plain = || Rendered::new(path, source.into(), Vec::new());
    match pipe.split('|').map(str::trim).collect::<Vec<_>>()[..] {
        _ if first.starts_with("#jinja2:") => Ok(()),
        ["jinja", ..] if has_jinja => {
            let template =
                rewrite::rewrite(source).map_err(|(line, cause)| at(line).refuse(cause))?;
            let parsed =
                minijinja::Environment::empty().template_from_named_str(path, &template).map(drop);
            parsed.map_err(|error| environment::located(&error, path))
        }
        ["jinja", "yaml", ..] | ["yaml", ..] => plain().into_yaml().map(drop),
        ["jinja", "json", ..] | ["json", ..] => plain().into_json().map(drop),
        _ => Ok(()),
    }
}
