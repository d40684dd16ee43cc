//! Editing of text files. A file is read completely, a pure function computes the new text, and the
//! file is then replaced atomically.

use super::{Ownership, diff, ensure_parent, paths};
use crate::host::{Permissions, cannot, without_password};
use crate::python::Encoding;
use crate::source::ContentSource;
use crate::{
    Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, HostMut, StateResult,
};
use saltern_wire::Map;
use serde_json::json;
use std::ffi::OsString;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The number of bytes at the start of a file that are searched for a zero byte. A file that has
/// one there is treated as binary, as in Salt.
const SNIFFED_BYTES: usize = 512;

/// A text file that has been read for editing.
pub(crate) struct TextFile {
    /// The content, decoded as the `encoding` argument specifies. Empty if the file does not exist.
    pub(crate) text: String,
    /// The path of the file, which may be a symlink.
    name: String,
    /// The arguments of the state or function that edits the file.
    args: Args,
    /// The raw content, or `None` if the file does not exist yet.
    bytes: Option<Vec<u8>>,
    /// The suffix and the placement of the backup to make before writing. `None` means no backup.
    backup: Option<(String, BackupStyle)>,
}

/// The placement and ownership of a file's backup. The placements differ only if the file is named
/// through a symlink. Salt's states are not consistent in this, and each variant mirrors some of
/// them.
pub(super) enum BackupStyle {
    /// The backup goes next to the link's target. Salt moves this backup through the temporary
    /// directory, so the backup loses its owner if that directory is on another file system.
    BesideFile,
    /// The backup goes next to the path that the state names, and keeps the file's owner.
    BesideName,
    /// The backup goes next to the link's target, and a link to it goes next to the original link.
    /// The backup belongs to the minion's user.
    Linked,
}

impl TextFile {
    /// Reads the text file `name`. Returns `None` if it does not exist.
    ///
    /// Fails if the file cannot be read, is binary, or is not in the expected encoding.
    pub(crate) fn read(
        host: &Host,
        args: &Args,
        name: &str,
    ) -> Result<Option<Self>, FunctionError> {
        Ok(Some(Self::read_or_empty(host, args, name)?).filter(|file| file.bytes.is_some()))
    }

    /// Reads the text file `name`, treating a missing file as empty.
    ///
    /// Fails if the file cannot be read, is binary, or is not in the expected encoding.
    pub(crate) fn read_or_empty(
        host: &Host,
        args: &Args,
        name: &str,
    ) -> Result<Self, FunctionError> {
        let bytes = host.read(name)?;
        let text = encoding(args)?.decode(bytes.as_deref().unwrap_or_default());
        let text = text.filter(|text| !text.bytes().take(SNIFFED_BYTES).any(|byte| byte == 0));
        let text = text
            .ok_or("it is binary, or its encoding differs from the encoding argument")
            .map_err(cannot("read text from", name))?;
        Ok(Self { text, name: name.into(), args: args.clone(), bytes, backup: None })
    }

    /// Enables a backup for the next write. The `backup` argument is the suffix, `.bak` by default.
    /// A false or empty value disables the backup.
    ///
    /// Fails if the argument is not text.
    pub(super) fn with_backup(self, backup: BackupStyle) -> Result<Self, FunctionError> {
        let suffix = if self.args.was_passed("backup") {
            self.args.non_empty_text("backup")?
        } else {
            Some(".bak".into())
        };
        Ok(Self { backup: suffix.map(|suffix| (suffix, backup)), ..self })
    }

    /// Returns the check outcome for a state that wants the file to contain `new`.
    ///
    /// `unchanged` is the state's comment if the file already has that text, and `changed` is the
    /// comment after it is written.
    pub(super) fn plan_content(self, new: String, unchanged: &str, changed: &str) -> CheckResult {
        let changes = match &self.bytes {
            Some(_) if new == self.text => return CheckOutcome::in_sync(unchanged),
            None if new.is_empty() => json!({"new": self.name}),
            _ => {
                json!({"diff": diff::describe_change(&self.args, self.text.as_bytes(), new.as_bytes())?})
            }
        };
        let report = StateResult::new(changed, changes.clone());
        CheckOutcome::needs_change(
            StateResult::new(format!("File {} is set to be updated", self.name), changes),
            move |host| self.write(host, &new).map(|()| report),
        )
    }

    /// Returns the check outcome for a state that could not get the text to add, because of
    /// `failure`.
    ///
    /// Salt has already created a missing file at that point, and later states may depend on it. So
    /// a missing file is created empty here too, and the state then fails.
    ///
    /// Fails immediately instead if the file exists, an argument is invalid, or a source is in the
    /// state tree. A file that is missing from the tree must never result in an empty file.
    pub(super) fn handle_source_error(self, failure: FunctionError) -> CheckResult {
        let sources = [self.args.texts("source")?, self.args.texts("sources")?].concat();
        let has_tree_source = sources.iter().any(|url| url.starts_with("salt://"));
        if self.bytes.is_some() || has_tree_source || matches!(failure, FunctionError::Arguments(_))
        {
            return Err(failure);
        }

        let changes = json!({"new": self.name});
        let predicted = StateResult::new(
            format!("File {} is set to be created. {failure}", self.name),
            changes.clone(),
        );
        CheckOutcome::needs_change(predicted, move |host| {
            self.write(host, "").map(|()| StateResult::new(failure.to_string(), changes).failed())
        })
    }

    /// Replaces the file's content with `new`, keeping its owner and mode.
    ///
    /// Fails if the text cannot be encoded, the parent directory is missing without `makedirs`, or
    /// the file cannot be written.
    pub(crate) fn write(&self, host: &HostMut, new: &str) -> Result<(), FunctionError> {
        self.write_with(host, new, Permissions::default())
    }

    /// Makes the backup if one is enabled, then atomically replaces the file with the text `new`
    /// and the given permissions.
    ///
    /// Fails if the text cannot be encoded, the parent directory is missing without `makedirs`, or
    /// the file cannot be written.
    pub(super) fn write_with(
        &self,
        host: &HostMut,
        new: &str,
        permissions: Permissions,
    ) -> Result<(), FunctionError> {
        let path = host.follow(&self.name)?;
        let new = encode(&self.args, new)?;
        ensure_parent(
            host,
            &self.args,
            &path,
            &Ownership::default(),
            &paths::missing_parent_message(&path),
        )?;
        self.back_up(host, &path)?;
        host.replace(&path, &mut new.as_slice(), permissions)
    }

    /// Writes the old content to the backup file, if a backup is enabled and the file exists.
    /// `path` is the file's path after following symlinks.
    fn back_up(&self, host: &HostMut, path: &Path) -> Result<(), FunctionError> {
        let (Some((suffix, backup)), Some(old), Some(metadata)) =
            (&self.backup, &self.bytes, host.metadata(path)?)
        else {
            return Ok(());
        };

        let with_suffix =
            |path: &Path| PathBuf::from(OsString::from_iter([path.as_os_str(), suffix.as_ref()]));

        let name = Path::new(&self.name);
        let original = Permissions::of(&metadata);
        let (base_path, permissions, link) = match backup {
            BackupStyle::BesideFile if is_on_temporary_file_system(host, path) => {
                (path, original, None)
            }
            BackupStyle::BesideFile => (path, Permissions::own().inherit_from(original), None),
            BackupStyle::BesideName => (name, original, None),
            BackupStyle::Linked => {
                (path, Permissions::own().inherit_from(original), host.link(name))
            }
        };

        host.replace(&with_suffix(base_path), &mut old.as_slice(), permissions)?;
        link.map_or(Ok(()), |target| host.symlink(&with_suffix(name), &with_suffix(&target)))
    }
}

/// Returns whether the directory of `path` is on the same file system as the temporary directory.
fn is_on_temporary_file_system(host: &Host, path: &Path) -> bool {
    let device = |metadata: Option<Metadata>| metadata.map(|metadata| metadata.dev());
    device(host.metadata(path.with_file_name("")).ok().flatten())
        == device(std::env::temp_dir().metadata().ok())
}

/// Reports the missing file `name` as a prerequisite that an earlier state could still provide.
pub(super) fn not_found(name: &str) -> CheckResult {
    CheckOutcome::missing_prerequisite(format!("{name}: file not found"))
}

/// Returns `text` followed by `addition`. A newline is inserted between them if the last line of
/// `text` has none.
pub(super) fn appended(text: &str, addition: &str) -> String {
    let needs_newline = !(text.is_empty() || addition.is_empty() || text.ends_with('\n'));
    [text, if needs_newline { "\n" } else { "" }, addition].concat()
}

/// Fetches and renders the files in the `source` or `sources` argument. Each file is verified
/// against its entry in `source_hash` or `source_hashes`, if it has one.
///
/// Fails if both arguments are given, or if a file cannot be fetched or rendered.
pub(crate) fn render_sources(host: &Host, args: &Args) -> Result<Vec<String>, FunctionError> {
    let Some(argument) = args.at_most_one(&["source", "sources"])? else { return Ok(Vec::new()) };
    let hashes = args.list(if argument == "source" { "source_hash" } else { "source_hashes" });
    let render = |(index, url): (usize, String)| {
        let args = args
            .clone()
            .with("source_hash", json!(hashes.get(index)))
            .with("skip_verify", index >= hashes.len());
        let source = ContentSource::new(url, args)?;
        String::from_utf8(source.render(host, Map::new())?)
            .map_err(cannot("render", without_password(&source.url)))
    };
    args.texts(argument)?.into_iter().enumerate().map(render).collect()
}

/// Encodes `text` as the `encoding` and `encoding_errors` arguments specify.
///
/// Fails if either argument is invalid, or if a character cannot be encoded in strict mode.
pub(super) fn encode(args: &Args, text: &str) -> Result<Vec<u8>, FunctionError> {
    let errors = args.choice(
        "encoding_errors",
        &[
            "strict",
            "ignore",
            "replace",
            "xmlcharrefreplace",
            "backslashreplace",
            "surrogateescape",
        ],
    )?;
    let encoded = encoding(args)?.encode(text, errors.unwrap_or("strict"));
    encoded.map_err(|character| {
        FunctionError::Failed(format!(
            "The character {character:?} cannot be written in the specified encoding: choose \
             another encoding, or set encoding_errors"
        ))
    })
}

fn encoding(args: &Args) -> Result<Encoding, ArgumentError> {
    let name = args.non_empty_text("encoding")?;
    Encoding::named(name.as_deref()).ok_or_else(|| {
        ArgumentError(format!(
            "unknown encoding {:?}; use a name such as utf-8 or latin-1",
            name.unwrap_or_default()
        ))
    })
}
