//! Salt's flat roster: a Jinja template that renders to a YAML mapping from ids to hosts.
//!
//! The template may import files. As in Salt, it cannot call functions that use the machine.

use super::{Entry, Roster, RosterError, Setting, read_text};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use saltern_sls::data::{self, from_json, to_json};
use saltern_sls::{BASE, Document, Minion, Renderer, Tree};
use saltern_wire::function::Invocation;
use saltern_wire::io::{Clock, Entropy, draw};
use saltern_wire::{MinionId, Value};
use serde_json::json;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directories from which a roster imports files. The first one that has a file wins.
struct ImportDirs(Vec<PathBuf>);

/// The services that a roster's template gets.
struct TemplateHost {
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
}

impl Roster {
    /// Reads and renders the flat roster at `path`. Its template imports files from its own
    /// directory, or else from `file_roots`.
    ///
    /// Fails if the file cannot be read or rendered, or is not a mapping from valid ids to hosts.
    pub fn flat(
        path: &Path,
        file_roots: &[PathBuf],
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, RosterError> {
        let source = read_text(path)
            .map_err(|cause| RosterError::Unreadable { path: path.into(), cause })?;
        let document = render(path, &source, file_roots, TemplateHost { clock, entropy })?;

        let Value::Object(hosts) = to_json(&document.data) else {
            let problem = "the roster is not a mapping; begin each host with a line `ID:`".into();
            return Err(RosterError::Invalid { origin: path.display().to_string(), problem });
        };
        let entries = hosts.into_iter().map(|(id, value)| entry(&document, path, &id, value));
        let entries = entries.collect::<Result<_, _>>()?;
        Ok(Self { path: Some(path.into()), entries, ..Self::default() })
    }
}

/// Renders `source`, which is the content of the roster at `path`.
fn render(
    path: &Path,
    source: &str,
    file_roots: &[PathBuf],
    host: TemplateHost,
) -> Result<Document, RosterError> {
    let dirs = path.parent().map(Path::to_path_buf).into_iter().chain(file_roots.iter().cloned());
    let empty = || from_json(&json!({}), false);
    let minion = Minion { grains: empty(), pillar: empty(), options: empty() };
    let renderer = Renderer::new(Arc::new(ImportDirs(dirs.collect())), Arc::new(host), &minion);

    let name = file_name(path);
    let rendered = renderer.render_document(BASE, "", &name, source, &data::Value::UNDEFINED);
    rendered.map_err(|error| {
        let line = source.lines().nth(error.location.line.saturating_sub(1));
        let has_password =
            error.location.file == name && line.is_some_and(|line| line.contains("passwd"));

        let problem = if error.needs_bridge() {
            let feature = error.message.replace(saltern_sls::USE_BRIDGE, "is not available");
            format!("{feature}; a roster can use only Jinja and YAML or JSON")
        } else if has_password {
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

/// Formats a `location` in the roster at `path`, or in a file that it imports, as `FILE:LINE`.
fn origin(path: &Path, location: &saltern_sls::SourceLocation) -> String {
    if location.file.is_empty() {
        path.display().to_string()
    } else if location.file == file_name(path) {
        format!("{}:{}", path.display(), location.line)
    } else {
        location.to_string()
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

impl Tree for ImportDirs {
    fn environments(&self) -> Vec<String> {
        vec![BASE.into()]
    }

    fn read(&self, _environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let file = self.0.iter().map(|dir| dir.join(path)).find(|file| file.is_file());
        file.map(|file| read_text(&file).map(String::into_bytes)).transpose()
    }

    fn list(&self, _environment: &str) -> io::Result<Vec<String>> {
        Err(io::Error::other("a roster cannot list files; import each one by its name"))
    }
}

impl saltern_sls::Host for TemplateHost {
    fn has_function(&self, _function: &str) -> bool {
        false
    }

    fn call(&self, call: Invocation) -> Result<Value, saltern_sls::Error> {
        Err(saltern_sls::Error::not_built_in(saltern_sls::Feature::Function, call.function))
    }

    fn now(&self) -> ZonedDateTime {
        let now = Timestamp::from_microsecond(self.clock.wall_unix_micros().cast_signed());
        now.unwrap_or_default().to_zoned_datetime(TimeZone::system())
    }

    fn random(&self) -> u64 {
        u64::from_be_bytes(draw(&*self.entropy))
    }

    fn log(&self, level: &str, message: &str) {
        if !matches!(level, "debug" | "trace" | "info") {
            saltern_pubsub::stdio::print_error(format_args!("roster: {level}: {message}"));
        }
    }
}
