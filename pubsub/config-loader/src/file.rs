//! Reads keys from the main file and its drop-in files.

use crate::error::ConfigLoadError;
use crate::schema::Schema;
use crate::unknown;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

/// The size limit of a configuration file, in bytes. It keeps a mistyped path to a log or a disk
/// image from being read into memory.
pub const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Reads the main configuration file and its drop-in files, and merges them so that later files
/// win. If `main_file` is `None`, the program's default file is used.
pub(crate) fn read_files<S: Schema>(main_file: Option<&Path>) -> Result<S, ConfigLoadError> {
    let mut merged = S::default();
    let mut unknown_keys = Vec::new();

    // Continue after unknown keys, so that the operator can fix all files at once.
    for path in list_files::<S>(main_file)? {
        let text = read_text(&path)?;
        match parse_file(&path, &text) {
            Ok(keys) => merged = S::merge(merged, keys),
            Err(ConfigLoadError::UnknownKeys(messages)) => unknown_keys.extend(messages),
            Err(error) => return Err(error),
        }
    }

    if !unknown_keys.is_empty() {
        return Err(ConfigLoadError::UnknownKeys(unknown_keys));
    }

    Ok(merged)
}

/// Reads and merges the files at `paths`, skipping every key that has a problem. Returns the other
/// keys, and all problems.
pub fn read_valid_keys<S: Schema>(paths: &[PathBuf]) -> (S, Vec<ConfigLoadError>) {
    let mut merged = S::default();
    let mut errors = Vec::new();
    for path in paths {
        match read_text(path) {
            Ok(text) => merged = S::merge(merged, parse_valid_keys(path, text, &mut errors)),
            Err(error) => errors.push(error),
        }
    }
    (merged, errors)
}

/// Parses `text` and adds its problems to `errors`. The parser stops at the first problem, so each
/// key that it refuses is blanked out before the next attempt.
fn parse_valid_keys<S: Schema>(
    path: &Path,
    mut text: String,
    errors: &mut Vec<ConfigLoadError>,
) -> S {
    loop {
        let error = match parse_file(path, &text) {
            Ok(keys) => return keys,
            Err(error) => error,
        };

        // After a syntax error, the parser's further complaints would only be consequences.
        let mut lines: Vec<usize> =
            unknown::find::<S>(&text).iter().map(|(line, _)| *line).collect();
        if let ConfigLoadError::Parse { line, .. } = &error
            && saltern_wire::value::from_yaml(&text).is_ok()
        {
            lines.extend(usize::try_from(*line).ok());
        }
        errors.push(error);

        let rest = without_keys_at(&text, &lines);
        if rest.trim_end() == text.trim_end() {
            return S::default();
        }
        text = rest;
    }
}

/// Returns `text` with empty lines in place of the top-level keys that extend over any of `lines`,
/// which are numbered from 1.
fn without_keys_at(text: &str, lines: &[usize]) -> String {
    let all: Vec<&str> = text.lines().collect();
    let continues_key = |line: &str| line.is_empty() || line.starts_with([' ', '#', '-']);

    let mut rest = String::new();
    let mut first = 1;
    for block in all.chunk_by(|_, next| continues_key(next)) {
        let is_refused = lines.iter().any(|line| (first..first + block.len()).contains(line));
        for line in block {
            rest.push_str(if is_refused { "" } else { line });
            rest.push('\n');
        }
        first += block.len();
    }
    rest
}

/// Parses the text of one configuration file. `path` is used only in error messages.
///
/// A file with nothing but comments sets no keys. Fails if the text is not valid YAML, or has
/// unknown keys or an invalid value.
pub fn parse_file<S: Schema>(path: &Path, text: &str) -> Result<S, ConfigLoadError> {
    let is_blank = |line: &str| line.is_empty() || line.starts_with('#') || line == "---";
    if text.lines().map(str::trim).all(is_blank) {
        return Ok(S::default());
    }

    S::parse_yaml(text).map_err(|error| describe_parse_error::<S>(path, text, &error))
}

/// Converts an error of the YAML parser into an error for the operator.
fn describe_parse_error<S: Schema>(
    path: &Path,
    text: &str,
    error: &serde_saphyr::Error,
) -> ConfigLoadError {
    // The parser stops at the first problem, so search the text for all unknown keys.
    let mut messages = Vec::new();
    for (line, key) in unknown::find::<S>(text) {
        messages.push(format!("{}:{line}: {}", path.display(), unknown::explain::<S>(&key)));
    }

    if !messages.is_empty() {
        return ConfigLoadError::UnknownKeys(messages);
    }

    // Reduce the parser's message to one line, without its excerpt of the file.
    let error = error.without_snippet();
    let line = error.location().map_or(1, |location| location.line());
    let cause = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    let cause = explain_number(&cause, text, line).unwrap_or(cause);
    ConfigLoadError::Parse { path: path.into(), line, cause }
}

/// Rewords a `cause` that rejects a number on `line` of `text`, such as `invalid u64`, which names
/// only a Rust type. Returns `None` for any other cause.
fn explain_number(cause: &str, text: &str, line: u64) -> Option<String> {
    // serde_json says this where a value may have any type.
    if cause.starts_with("JSON number out of range") {
        return Some("a whole number needs more than 64 bits; put it in quotes".into());
    }

    let bits = cause.strip_prefix("invalid ")?.strip_prefix(['i', 'u'])?.split(' ').next()?;
    bits.parse::<u8>().ok()?;

    let index = usize::try_from(line).ok()?.checked_sub(1)?;
    let (key, _) = text.lines().nth(index)?.split_once(':')?;
    Some(format!("the value of `{}` is not a whole number in the allowed range", key.trim()))
}

/// Returns the paths of the main configuration file and its drop-in files, in the order in which
/// they are merged.
///
/// Fails if the drop-in directory exists and cannot be read.
pub fn list_files<S: Schema>(main_file: Option<&Path>) -> Result<Vec<PathBuf>, ConfigLoadError> {
    let main_path = main_file.unwrap_or(Path::new(S::DEFAULT_FILE));
    let mut paths = Vec::new();

    // The default file may be missing, but a file that the operator named may not.
    let exists = main_path.try_exists().map_err(|cause| read_error(main_path, cause))?;
    if exists || main_file.is_some() {
        paths.push(main_path.to_path_buf());
    }

    let dir = S::drop_in_dir(main_path);
    match list_drop_ins(&dir, S::DROP_IN_EXTENSIONS) {
        Ok(drop_ins) => paths.extend(drop_ins),
        Err(cause) if cause.kind() == ErrorKind::NotFound => {}
        Err(cause) => return Err(read_error(&dir, cause)),
    }

    Ok(paths)
}

/// Returns the files in `dir` that have one of the `extensions`, sorted by name.
fn list_drop_ins(dir: &Path, extensions: &[&str]) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if extension.is_some_and(|extension| extensions.contains(&extension)) {
            paths.push(path);
        }
    }

    paths.sort();
    Ok(paths)
}

/// Reads a file of at most [`FILE_BYTES_MAX`] bytes.
fn read_text(path: &Path) -> Result<String, ConfigLoadError> {
    let file = File::open(path).map_err(|cause| read_error(path, cause))?;

    // Read one byte more than the limit, to detect a file that exceeds it.
    let mut text = String::new();
    let mut limited = file.take(FILE_BYTES_MAX + 1);
    limited.read_to_string(&mut text).map_err(|cause| read_error(path, cause))?;

    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(ConfigLoadError::TooLong { path: path.into(), limit: FILE_BYTES_MAX });
    }
    Ok(text)
}

fn read_error(path: &Path, cause: io::Error) -> ConfigLoadError {
    ConfigLoadError::Read { path: path.into(), cause }
}
