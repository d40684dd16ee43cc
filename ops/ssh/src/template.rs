//! Renders a file of Jinja and YAML on the operator's machine, such as a roster or a map of
//! machines.
//!
//! The template may import files. It has no grains and no pillar, and cannot call functions that
//! use the machine.

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use parking_lot::Mutex;
use saltern_sls::data::{self, from_json};
use saltern_sls::{BASE, Decrypt, DecryptError, Document, Minion, Renderer, Tree};
use saltern_wire::Value;
use saltern_wire::function::Invocation;
use saltern_wire::io::{Clock, Entropy, draw};
use serde_json::json;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum size of a template or of a file that it includes, in bytes. It has room for 100,000
/// hosts.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The services that a template gets.
pub struct TemplateHost {
    /// The word for the file in messages, such as `roster`.
    pub noun: &'static str,
    /// The source of the current time.
    pub clock: Arc<dyn Clock>,
    /// The source of random numbers.
    pub entropy: Arc<dyn Entropy>,
    /// A function that sees the path and the text of the template, and of each file it imports.
    pub inspect: fn(&Path, &str),
    /// The renderers for a file that names none, or `None` for Jinja and YAML.
    pub renderer: Option<String>,
    /// The keys for the renderer `gpg`, or `None` if the file may not use it.
    pub gpg: Option<Arc<GpgKeys>>,
}

/// The keys with which a template's values are decrypted.
pub struct GpgKeys {
    dir: PathBuf,
    /// Whether the last decryption has succeeded, or `None` if there was none.
    last_success: Mutex<Option<bool>>,
}

/// The directories from which a template imports files. The first one that has a file wins.
struct ImportDirs {
    dirs: Vec<PathBuf>,
    inspect: fn(&Path, &str),
}

/// Reads a roster or a file that it includes. Fails if it is too large or not UTF-8.
///
/// Fails if the file cannot be read, is not UTF-8 or is larger than 16 MiB.
pub fn read_text(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_string(&mut text)?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {FILE_BYTES_MAX} bytes")));
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n"))
}

/// Renders `source`, which is the content of the file at `path`. It imports files from its own
/// directory, or else from `file_roots`.
///
/// Fails if the Jinja or the YAML is invalid, or needs Salt's Python.
pub fn render(
    path: &Path,
    source: &str,
    file_roots: &[PathBuf],
    host: TemplateHost,
) -> Result<Document, saltern_sls::Error> {
    let noun = host.noun;
    let dirs = path.parent().map(Path::to_path_buf).into_iter().chain(file_roots.iter().cloned());
    let empty = || from_json(&json!({}), false);
    let options =
        host.renderer.as_ref().map_or_else(|| json!({}), |pipe| json!({"renderer": pipe}));
    let minion = Minion { grains: empty(), pillar: empty(), options: from_json(&options, false) };
    let imports = ImportDirs { dirs: dirs.collect(), inspect: host.inspect };
    (host.inspect)(path, source);
    let renderer = Renderer::new(Arc::new(imports), Arc::new(host), &minion);

    let name = file_name(path);
    let rendered = renderer.render_document(BASE, "", &name, source, &data::Value::UNDEFINED);
    rendered.map_err(|mut error| {
        if error.needs_bridge() {
            let feature = error.message.replace(saltern_sls::USE_BRIDGE, "is not available");
            error.message = format!("{feature}; a {noun} can use only Jinja and YAML or JSON");
        }
        error
    })
}

/// Formats a `location` in the template at `path`, or in a file that it imports, as `FILE:LINE`.
pub fn origin(path: &Path, location: &saltern_sls::SourceLocation) -> String {
    if location.file.is_empty() {
        path.display().to_string()
    } else if location.file == file_name(path) {
        format!("{}:{}", path.display(), location.line)
    } else {
        location.to_string()
    }
}

pub(crate) fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

impl GpgKeys {
    /// Creates a handle to the keys in `dir`.
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir, last_success: Mutex::new(None) }
    }

    /// Returns whether the last decryption has succeeded, or `None` if there was none.
    pub(crate) fn last_success(&self) -> Option<bool> {
        *self.last_success.lock()
    }
}

impl Decrypt for GpgKeys {
    fn gpg(&self, message: &str) -> Result<Vec<u8>, DecryptError> {
        let plain = saltern_system::gpg::decrypt(Some(&self.dir), message);
        *self.last_success.lock() = Some(plain.is_ok());
        plain.map_err(|error| DecryptError::Failed(error.to_string()))
    }

    fn sops(&self, _file: &str) -> Result<Vec<u8>, DecryptError> {
        Err(DecryptError::Refused("sops files are not decrypted; use the renderer gpg".into()))
    }
}

impl Tree for ImportDirs {
    fn environments(&self) -> Vec<String> {
        vec![BASE.into()]
    }

    fn read(&self, _environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let file = self.dirs.iter().map(|dir| dir.join(path)).find(|file| file.is_file());
        let Some(file) = file else { return Ok(None) };

        let text = read_text(&file)?;
        (self.inspect)(&file, &text);
        Ok(Some(text.into_bytes()))
    }

    fn list(&self, _environment: &str) -> io::Result<Vec<String>> {
        Err(io::Error::other("this template cannot list files; import each one by its name"))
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

    fn decrypter(&self) -> Option<&dyn Decrypt> {
        Some(self.gpg.as_deref()?)
    }

    fn log(&self, level: &str, message: &str) {
        if !matches!(level, "debug" | "trace" | "info") {
            saltern_system::stdio::print_error(format_args!("{}: {level}: {message}", self.noun));
        }
    }
}
