//! `archive.extracted`.
//!
//! Where Salt keeps the archive, this keeps a record with its list: a run that finds every member
//! in place downloads nothing.
//!
//! **Invariant.** The record says "unfinished" while the program unpacks, so half a file that a
//! full disk or a killed run left never passes for the whole one.

use super::format::{Format, Kind, Member, top_level};
use crate::file::{Ownership, absolute};
use crate::host::{CACHE_DIR, Permissions, cannot, without_password};
use crate::source::Origin;
use crate::{
    Args, ArgumentError, Change, Fetched, Found, FunctionError, Host, HostMut, Looked, StateResult,
};
use serde_json::json;
use std::cell::OnceCell;
use std::path::{Path, PathBuf};

/// The version in the record while an archive is being unpacked.
const UNFINISHED: &str = "unfinished";

/// What was last unpacked from one source into one directory: a line with its version, and its
/// list.
struct Record {
    path: PathBuf,
    version: Option<String>,
    list: String,
}

/// An archive and the directory that it belongs in.
struct Extraction {
    args: Args,
    dir: PathBuf,
    origin: Origin,
    format: Format,
    owner: Ownership,
    record: Record,
    archive: OnceCell<Fetched>,
}

impl Record {
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let key =
            json!(["name", "source", "options"].map(|argument| args.get(argument))).to_string();
        let path = PathBuf::from(format!("{CACHE_DIR}/archives/{}", blake3::hash(key.as_bytes())));
        let text = host.read_text(&path)?.unwrap_or_default();
        let (version, list) = text.split_once('\n').unzip();
        Ok(Self { path, version: version.map(Into::into), list: list.unwrap_or_default().into() })
    }

    fn write(&self, host: &HostMut, version: &str, list: &str) -> Result<(), FunctionError> {
        host.create_cache_dir(self.path.parent().unwrap_or(&self.path))?;
        host.write(&self.path, format!("{version}\n{list}"), 0o600)
    }

    fn is(&self, version: &str) -> bool {
        self.version.as_deref() == Some(version)
    }
}

pub(super) fn look(host: &Host, args: &Args) -> Looked {
    args.at_most_one(&["skip_files_list_verify", "skip_verify"])?;
    args.at_most_one(&["clean", "clean_parent"])?;
    let name = absolute(host, args, "name")?;
    let record = Record::read(host, args)?;
    if host.metadata(&name)?.is_some_and(|found| found.is_file()) {
        return Err(cannot("extract to", name)("it is a file"));
    }

    if args.filled("if_missing").is_some() && !record.is(UNFINISHED) {
        let path = absolute(host, args, "if_missing")?;
        if host.file_type(&path)?.is_some() {
            return Found::as_wanted(format!("Path {path} exists"));
        }
    }

    let origin = Origin::choose(host, args)?;
    let format = Format::of(args, origin.file_name())?;
    let owner = Ownership::read(args)?;
    let lacks_unzip = (format == Format::Zip && host.which("unzip").is_none())
        .then(|| "unzip is not installed".into());
    if let Some(complaint) = origin.lacking(host).or(lacks_unzip) {
        return Found::lacking(complaint);
    }

    let extraction = Extraction {
        args: args.clone(),
        dir: name.into(),
        origin,
        format,
        owner,
        record,
        archive: OnceCell::new(),
    };

    if extraction.origin.is_remote() && !host.is_dir(&extraction.dir) {
        extraction.origin.checksum(host)?;
        return Found::differs(extraction.foretold(), |host| extraction.compare(host)?.act(host));
    }

    extraction.compare(host)
}

impl Extraction {
    fn compare(self, host: &Host) -> Looked {
        let args = &self.args;
        let version = self.version(host)?;
        let is_known = self.record.is(&version);
        if is_known && args.flag("skip_files_list_verify", false)? && host.is_dir(&self.dir) {
            return Found::as_wanted("The archive has the hash of the one that was extracted");
        }

        let list = if is_known {
            self.record.list.clone()
        } else {
            self.format.list(host, args, self.archive(host)?.path())?
        };
        let members = self.format.members(&list)?;
        self.check_top_level(&members)?;
        let (is_complete, in_the_way) = self.survey(host, &members)?;
        let is_outdated =
            !is_known && self.record.version.is_some() && args.flag("source_hash_update", false)?;
        let foreign = self.foreign(host, &members)?;

        if !is_complete
            || is_outdated
            || self.record.is(UNFINISHED)
            || args.flag("overwrite", false)?
        {
            return Found::differs(self.foretold(), move |host| {
                let report = self.extract(host, &members, in_the_way)?;
                self.record.write(host, &version, &list).map(|()| report)
            });
        }

        let changes =
            if foreign.is_empty() { json!({}) } else { json!({"updated ownership": true}) };
        let report = StateResult::new("All files in archive are already present", changes);
        if is_known && foreign.is_empty() {
            return Found::as_wanted(report.comment);
        }

        let foretold = StateResult { result: foreign.is_empty().then_some(true), ..report.clone() };
        Ok(Found::Differs(Change::new(foretold, move |host| {
            self.give_to_owner(host, &foreign)?;
            self.record.write(host, &version, &list).map(|()| report)
        })))
    }

    fn foretold(&self) -> StateResult {
        let url = without_password(&self.origin.url);
        let dir = self.dir.display();
        StateResult::new(
            format!("Archive {url} would be extracted to {dir}/"),
            json!({"extracted": url}),
        )
    }

    /// The archive on this machine, fetched and checked once.
    fn archive(&self, host: &Host) -> Result<&Fetched, FunctionError> {
        if let Some(archive) = self.archive.get() {
            return Ok(archive);
        }

        let archive = self.origin.fetch(host)?;
        if !self.origin.is_remote() {
            self.origin.check_hash(host, &archive)?;
        }
        Ok(self.archive.get_or_init(|| archive))
    }

    /// What tells this archive from an earlier one of the same source. A download without a hash is
    /// taken to stay the same.
    fn version(&self, host: &Host) -> Result<String, FunctionError> {
        if let Some(checksum) = self.origin.checksum(host)? {
            return Ok(checksum.digits.clone());
        }
        if self.origin.is_remote() && !self.args.flag("use_etag", false)? {
            return Ok("unverified".into());
        }

        let archive = self.archive(host)?;
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(archive.open()?).map_err(cannot("read", archive.path()))?;
        Ok(hasher.finalize().to_string())
    }

    fn check_top_level(&self, members: &[Member]) -> Result<(), FunctionError> {
        let top = top_level(members);
        let count = |kind| top.iter().filter(|member| member.kind == kind).count();
        if top.is_empty() {
            return Err(cannot("extract", without_password(&self.origin.url))("it holds no files"));
        }

        if self.args.flag("enforce_toplevel", true)?
            && (count(Kind::Directory) > 1 || count(Kind::File) > 0)
        {
            return Err(FunctionError::Failed(
                "Archive does not have a single top-level directory: set enforce_toplevel to False"
                    .into(),
            ));
        }

        Ok(())
    }

    /// Whether all members are there, and the paths at which something of another kind is.
    fn survey(
        &self,
        host: &Host,
        members: &[Member],
    ) -> Result<(bool, Vec<PathBuf>), FunctionError> {
        let mut is_complete = true;
        let mut in_the_way = Vec::new();
        for member in members {
            let path = self.dir.join(&member.path);
            let fits = host.symlink_metadata(&path)?.map(|found| match member.kind {
                Kind::Directory => found.is_dir(),
                Kind::Link => found.is_symlink(),
                Kind::File => !found.is_dir(),
            });
            is_complete &= fits == Some(true);
            in_the_way.extend((fits == Some(false)).then_some(path));
        }

        let may_remove = self.args.flag("force", false)?
            || self.args.flag("clean", false)?
            || self.args.flag("clean_parent", false)?;

        // Until its end, tar keeps an empty file in the place of a link.
        let is_placeholder = |path: &Path| {
            self.record.is(UNFINISHED)
                && matches!(host.symlink_metadata(path), Ok(Some(found)) if found.is_file() && found.len() == 0)
        };

        match in_the_way.iter().find(|path| !may_remove && !is_placeholder(path)) {
            Some(path) => Err(FunctionError::Failed(format!(
                "{} is of another type than in the archive: set force to replace it",
                path.display()
            ))),
            None => Ok((is_complete, in_the_way)),
        }
    }

    fn tops(&self, members: &[Member]) -> Vec<PathBuf> {
        top_level(members).iter().map(|member| self.dir.join(&member.path)).collect()
    }

    /// The paths that do not belong to `user` and `group` yet.
    fn foreign(&self, host: &Host, members: &[Member]) -> Result<Vec<PathBuf>, FunctionError> {
        let mut tops = self.tops(members);
        if self.args.filled("enforce_ownership_on").is_some() {
            tops = vec![absolute(host, &self.args, "enforce_ownership_on")?.into()];
            if !tops[0].starts_with(&self.dir) {
                return Err(ArgumentError(format!(
                    "enforce_ownership_on must be within {}",
                    self.dir.display()
                ))
                .into());
            }
        }

        let mut all = Vec::new();
        for top in
            tops.into_iter().filter(|_| self.owner.user.is_some() || self.owner.group.is_some())
        {
            let Some(found) = host.symlink_metadata(&top)? else { continue };
            all.extend(host.walk(&top, if found.is_dir() { usize::MAX } else { 0 })?);
            all.push((top, found));
        }

        Ok(all
            .into_iter()
            .filter(|(_, found)| !self.owner.changes(host, found).is_empty())
            .map(|(path, _)| path)
            .collect())
    }

    fn give_to_owner(&self, host: &HostMut, paths: &[PathBuf]) -> Result<(), FunctionError> {
        let owner = self.owner.permissions(host)?;

        // A directory comes after its content. Once it is the user's, the hard links in it may be
        // refused.
        let mut paths = Vec::from_iter(paths);
        paths.sort();
        paths.iter().rev().try_for_each(|path| host.set_permissions_below(&self.dir, path, owner))
    }

    fn extract(
        &self,
        host: &HostMut,
        members: &[Member],
        mut removed: Vec<PathBuf>,
    ) -> Result<StateResult, FunctionError> {
        let args = &self.args;
        let dir = &self.dir;
        let mut changes = json!({});
        let archive = self.archive(host)?;
        let owner = self.owner.permissions(host)?;
        let names =
            super::trimmed(args, members.iter().map(|member| member.path.display().to_string()))?;
        self.record.write(host, UNFINISHED, "")?;

        if args.flag("clean_parent", false)? {
            host.remove(dir)?;
            removed = vec![dir.clone()];
        } else if args.flag("clean", false)? {
            removed = self.tops(members);
        }

        if !removed.is_empty() {
            removed.iter().try_for_each(|path| host.remove_below(dir, path))?;
            changes["removed"] = removed.iter().map(|path| path.to_string_lossy()).collect();
        }
        if !host.is_dir(dir) {
            host.create_dirs_with(dir, Permissions { gid: None, ..owner })?;
            changes["directories_created"] = json!([format!("{}/", dir.display())]);
        }

        self.format.unpack(host, args, archive.path(), members, dir)?;
        if self.format == Format::Zip && !args.flag("extract_perms", true)? {
            for member in members {
                let mode =
                    if member.kind == Kind::Directory { 0o777 } else { 0o666 } & !host.umask();
                host.set_permissions_below(dir, &dir.join(&member.path), Permissions::mode(mode))?;
            }
        }

        let foreign = self.foreign(host, members)?;
        if !foreign.is_empty() {
            self.give_to_owner(host, &foreign)?;
            changes["updated ownership"] = true.into();
        }

        changes["extracted_files"] = names;
        Ok(StateResult::new(
            format!("{} extracted to {}/", without_password(&self.origin.url), dir.display()),
            changes,
        ))
    }
}
