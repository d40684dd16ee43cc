//! Salt's flat roster: a Jinja template that renders to a YAML mapping from ids to hosts.
//!
//! The template may import files. As in Salt, it cannot call functions that use the machine. The
//! renderer `gpg` may follow.

use super::{Entry, Roster, RosterError, Setting};
use crate::template::{self, GpgKeys, TemplateHost, file_name, origin, read_text};
use saltern_sls::Document;
use saltern_sls::data::to_json;
use saltern_wire::io::{Clock, Entropy};
use saltern_wire::{MinionId, Value};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The settings of Salt's master that apply to the rendering of a flat roster.
#[derive(Debug, Clone, Default)]
pub struct FlatSettings {
    /// The directories from which the template imports the files that its own directory lacks.
    pub file_roots: Vec<PathBuf>,
    /// The renderers for a roster that names none, or `None` for Jinja and YAML.
    pub renderer: Option<String>,
    /// The directory with the keys for the renderer `gpg`.
    pub gpg_keydir: PathBuf,
}

impl Roster {
    /// Reads and renders the flat roster at `path`.
    ///
    /// Fails if the file cannot be read or rendered, or is not a mapping from valid ids to hosts.
    pub fn flat(
        path: &Path,
        settings: FlatSettings,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, RosterError> {
        let source = read_text(path)
            .map_err(|cause| RosterError::Unreadable { path: path.into(), cause })?;
        let keys = Arc::new(GpgKeys::new(settings.gpg_keydir));
        let host = TemplateHost {
            noun: "roster",
            clock,
            entropy,
            inspect: |_, _| {},
            renderer: settings.renderer,
            gpg: Some(Arc::clone(&keys)),
        };
        let document = render(path, &source, &settings.file_roots, host, &keys)?;

        let Value::Object(hosts) = to_json(&document.data) else {
            let problem = "the roster is not a mapping; begin each host with a line `ID:`".into();
            return Err(RosterError::Invalid { origin: path.display().to_string(), problem });
        };
        let entries = hosts.into_iter().map(|(id, value)| entry(&document, path, &id, value));
        let mut entries = entries.collect::<Result<Vec<_>, _>>()?;

        // A PGP message is written as a block, whose last line break is no part of the value.
        let has_secrets = keys.last_success().is_some();
        for setting in entries.iter_mut().flat_map(|entry| &mut entry.settings) {
            if has_secrets && let Value::String(text) = &mut setting.value {
                text.truncate(text.trim_end_matches('\n').len());
            }
        }
        Ok(Self { path: Some(path.into()), entries, has_secrets, ..Self::default() })
    }
}

/// Renders `source`, which is the content of the roster at `path`.
fn render(
    path: &Path,
    source: &str,
    file_roots: &[PathBuf],
    host: TemplateHost,
    keys: &GpgKeys,
) -> Result<Document, RosterError> {
    let name = file_name(path);
    template::render(path, source, file_roots, host).map_err(|error| {
        let line = source.lines().nth(error.location.line.saturating_sub(1));
        let has_password =
            error.location.file == name && line.is_some_and(|line| line.contains("passwd"));

        let is_from_gpg = keys.last_success() == Some(false);
        let problem = if has_password && !error.needs_bridge() && !is_from_gpg {
            // The parser's message may quote a part of the line.
            "the line with the password is not valid YAML or Jinja; put the password in single \
             quotes, and inside `{% raw %}` if it contains braces"
                .into()
        } else {
            error.message
        };
        RosterError::Invalid { origin: origin(path, &error.location), problem }
    })
}

/// Converts the `value` of the roster's key `id`.
fn entry(document: &Document, path: &Path, id: &str, value: Value) -> Result<Entry, RosterError> {
    let origin_of = |keys: &[&str]| origin(path, &document.locate(keys));
    let invalid = |problem| RosterError::Invalid { origin: origin_of(&[id]), problem };

    let settings = match value {
        Value::String(address) => vec![Setting::new(origin_of(&[id]), "host", address)],
        Value::Object(keys) => keys
            .into_iter()
            .map(|(key, value)| Setting { origin: origin_of(&[id, &key]), key, value })
            .collect(),
        Value::Null => Vec::new(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) => {
            return Err(invalid(format!(
                "the entry {id:?} is neither an address nor a mapping; write `host: ADDRESS` \
                 below it"
            )));
        }
    };

    let minion_id = MinionId::new(id).map_err(|error| invalid(error.to_string()))?;
    Ok(Entry { id: minion_id, origin: origin_of(&[id]), settings })
}
