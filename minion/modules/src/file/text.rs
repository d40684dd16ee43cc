//! A text file that is edited: read as a whole, changed by a pure function, replaced in one step.

use super::{Ownership, diff, ensure_parent, paths};
use crate::host::{Permissions, cannot};
use crate::python::Encoding;
use crate::source::Origin;
use crate::{Args, ArgumentError, Found, FunctionError, Host, HostMut, Looked, StateResult};
use saltern_wire::Map;
use serde_json::json;
use std::ffi::OsString;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A file with a zero among this many first bytes is binary, as in Salt.
const SNIFFED_BYTES: usize = 512;

/// A file as it was read, in the encoding that the arguments name.
pub(crate) struct TextFile {
    pub(crate) text: String,
    name: String,
    args: Args,
    /// `None` if there is no such file yet.
    bytes: Option<Vec<u8>>,
    /// The ending for the name of a copy of the old content, and where it goes.
    backup: Option<(String, Backup)>,
}

/// Where the copy of the old content goes if the file is named by a link. Salt's states differ in
/// this.
pub(super) enum Backup {
    /// Salt moves this copy through the directory for temporary files. If that is on another file
    /// system, the copy loses its owner.
    BesideFile,
    BesideName,
    /// Beside the file, with a link beside the name. This copy belongs to the minion's user.
    Linked,
}

impl TextFile {
    pub(crate) fn read(
        host: &Host,
        args: &Args,
        name: &str,
    ) -> Result<Option<Self>, FunctionError> {
        Ok(Some(Self::read_or_empty(host, args, name)?).filter(|file| file.bytes.is_some()))
    }

    pub(crate) fn read_or_empty(
        host: &Host,
        args: &Args,
        name: &str,
    ) -> Result<Self, FunctionError> {
        let bytes = host.read(name)?;
        let text = encoding(args)?.decode(bytes.as_deref().unwrap_or_default());
        let text = text.filter(|text| !text.bytes().take(SNIFFED_BYTES).any(|byte| byte == 0));
        let text = text
            .ok_or("it is binary, or has another encoding")
            .map_err(cannot("read text from", name))?;
        Ok(Self { text, name: name.into(), args: args.clone(), bytes, backup: None })
    }

    /// Lets an edit leave the copy that `backup` asks for.
    pub(super) fn with_backup(self, backup: Backup) -> Result<Self, FunctionError> {
        let ending = if self.args.is_named("backup") {
            self.args.filled_text("backup")?
        } else {
            Some(".bak".into())
        };
        Ok(Self { backup: ending.map(|ending| (ending, backup)), ..self })
    }

    /// What a state finds that wants the file to hold `new`, with its comments for no change and
    /// for a change.
    pub(super) fn wanted(self, new: String, unchanged: &str, changed: &str) -> Looked {
        let changes = match &self.bytes {
            Some(_) if new == self.text => return Found::as_wanted(unchanged),
            None if new.is_empty() => json!({"new": self.name}),
            _ => json!({"diff": diff::shown(&self.args, self.text.as_bytes(), new.as_bytes())?}),
        };
        let report = StateResult::new(changed, changes.clone());
        Found::differs(
            StateResult::new(format!("File {} is set to be updated", self.name), changes),
            move |host| self.write(host, &new).map(|()| report),
        )
    }

    /// What a state finds that cannot get the text to add. Salt has made a missing file by then,
    /// and later states may count on it; but what the tree lacks never becomes an empty file.
    pub(super) fn without_source(self, failure: FunctionError) -> Looked {
        let sources = [self.args.texts("source")?, self.args.texts("sources")?].concat();
        let is_of_tree = sources.iter().any(|url| url.starts_with("salt://"));
        if self.bytes.is_some() || is_of_tree || matches!(failure, FunctionError::Arguments(_)) {
            return Err(failure);
        }

        let changes = json!({"new": self.name});
        let foretold = StateResult::new(
            format!("File {} is set to be created. {failure}", self.name),
            changes.clone(),
        );
        Found::differs(foretold, move |host| {
            self.write(host, "").map(|()| StateResult::new(failure.to_string(), changes).failed())
        })
    }

    pub(crate) fn write(&self, host: &HostMut, new: &str) -> Result<(), FunctionError> {
        self.write_with(host, new, Permissions::default())
    }

    pub(super) fn write_with(
        &self,
        host: &HostMut,
        new: &str,
        permissions: Permissions,
    ) -> Result<(), FunctionError> {
        let path = host.follow(&self.name)?;
        let new = encode(&self.args, new)?;
        ensure_parent(host, &self.args, &path, &Ownership::default(), &paths::no_parent(&path))?;
        self.back_up(host, &path)?;
        host.replace(&path, &mut new.as_slice(), permissions)
    }

    fn back_up(&self, host: &HostMut, path: &Path) -> Result<(), FunctionError> {
        let (Some((ending, backup)), Some(old), Some(found)) =
            (&self.backup, &self.bytes, host.metadata(path)?)
        else {
            return Ok(());
        };

        let ended =
            |path: &Path| PathBuf::from(OsString::from_iter([path.as_os_str(), ending.as_ref()]));

        let name = Path::new(&self.name);
        let kept = Permissions::of(&found);
        let (beside, permissions, link) = match backup {
            Backup::BesideFile if is_on_temporary_file_system(host, path) => (path, kept, None),
            Backup::BesideFile => (path, Permissions::own().over(kept), None),
            Backup::BesideName => (name, kept, None),
            Backup::Linked => (path, Permissions::own().over(kept), host.link(name)),
        };

        host.replace(&ended(beside), &mut old.as_slice(), permissions)?;
        link.map_or(Ok(()), |target| host.symlink(&ended(name), &ended(&target)))
    }
}

fn is_on_temporary_file_system(host: &Host, path: &Path) -> bool {
    let device = |found: Option<Metadata>| found.map(|found| found.dev());
    device(host.metadata(path.with_file_name("")).ok().flatten())
        == device(std::env::temp_dir().metadata().ok())
}

/// What a state finds whose file is not there.
pub(super) fn not_found(name: &str) -> Looked {
    Found::lacking(format!("{name}: file not found"))
}

/// `text`, and `more` from a line of its own on.
pub(super) fn appended(text: &str, more: &str) -> String {
    let is_open = !(text.is_empty() || more.is_empty() || text.ends_with('\n'));
    [text, if is_open { "\n" } else { "" }, more].concat()
}

/// The rendered texts of `source` or `sources`.
pub(crate) fn of_sources(host: &Host, args: &Args) -> Result<Vec<String>, FunctionError> {
    let Some(argument) = args.at_most_one(&["source", "sources"])? else { return Ok(Vec::new()) };
    let hashes = args.list(if argument == "source" { "source_hash" } else { "source_hashes" });
    let render = |(at, url): (usize, String)| {
        let args = args
            .clone()
            .with("source_hash", json!(hashes.get(at)))
            .with("skip_verify", at >= hashes.len());
        Origin::new(url, args)?.render(host, Map::new())
    };
    args.texts(argument)?.into_iter().enumerate().map(render).collect()
}

/// The bytes of `text`, as `encoding` and `encoding_errors` say.
pub(super) fn encode(args: &Args, text: &str) -> Result<Vec<u8>, FunctionError> {
    let errors = args.choice(
        "encoding_errors",
        &["strict", "ignore", "replace", "xmlcharrefreplace", "backslashreplace"],
    )?;
    let encoded = encoding(args)?.encode(text, errors.unwrap_or("strict"));
    encoded.map_err(|letter| {
        FunctionError::Failed(format!(
            "The encoding has no {letter:?}: choose another one, or set encoding_errors"
        ))
    })
}

fn encoding(args: &Args) -> Result<Encoding, ArgumentError> {
    let name = args.filled_text("encoding")?;
    Encoding::named(name.as_deref()).ok_or_else(|| {
        ArgumentError(format!(
            "{:?} is no known encoding, such as utf-8 or latin-1",
            name.unwrap_or_default()
        ))
    })
}
