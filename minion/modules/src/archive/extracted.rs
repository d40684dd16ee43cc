//! The `archive.extracted` state, which unpacks an archive into a directory unless its members are
//! already there.
//!
//! Salt caches the whole archive. This module caches only a small record with the archive's version
//! and its list of members. A run that finds every member in place therefore downloads nothing.
//!
//! While the archive is being unpacked, the record has the version "unfinished". If a full disk or
//! a killed run leaves a partly written file, the next run sees that marker and unpacks again.

use super::format::{ArchiveFormat, ArchiveMember, MemberKind, reset_modes, top_level};
use crate::file::{Ownership, absolute_path_arg};
use crate::host::{Permissions, cache_dir, cannot, without_password};
use crate::source::ContentSource;
use crate::{
    Args, ArgumentError, Change, CheckOutcome, CheckResult, Fetched, FunctionError, Host, HostMut,
    StateResult,
};
use serde_json::json;
use std::cell::OnceCell;
use std::path::{Path, PathBuf};

/// The placeholder that is cached instead of the archive's hash while an archive is being unpacked,
/// so that an interrupted extraction is repeated.
const UNFINISHED: &str = "unfinished";

/// A cache file that describes the archive last unpacked from one source into one directory.
///
/// The first line of the file is the archive's version, which is normally its hash. The rest is the
/// listing of its members.
struct ExtractionRecord {
    /// The path of the cache file.
    path: PathBuf,
    /// The archive's version (normally its hash), or [`UNFINISHED`] during an extraction. `None` if
    /// nothing has been cached yet.
    version: Option<String>,
    /// The listing of the archive, as `tar` or `unzip` printed it.
    list: String,
}

/// An archive, the directory to unpack it into, and the other inputs of one `archive.extracted`
/// state.
struct Extraction {
    args: Args,
    dir: PathBuf,
    origin: ContentSource,
    format: ArchiveFormat,
    owner: Ownership,
    record: ExtractionRecord,
    /// The archive as a local file. It is fetched on first use.
    archive: OnceCell<Fetched>,
}

impl ExtractionRecord {
    /// Reads the cached description of the archive last unpacked for the state's `name`, `source`
    /// and `options`. Returns an empty record if the cache has none.
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let key =
            json!(["name", "source", "options"].map(|argument| args.get(argument))).to_string();
        let path =
            PathBuf::from(format!("{}/archives/{}", cache_dir(), blake3::hash(key.as_bytes())));
        let text = host.read_text(&path)?.unwrap_or_default();
        let (version, list) = text.split_once('\n').unzip();
        Ok(Self { path, version: version.map(Into::into), list: list.unwrap_or_default().into() })
    }

    /// Replaces the cache file with the given archive version and listing.
    fn write(&self, host: &HostMut, version: &str, list: &str) -> Result<(), FunctionError> {
        host.create_cache_dir(self.path.parent().unwrap_or(&self.path))?;
        host.write(&self.path, format!("{version}\n{list}"), 0o600)
    }

    fn has_version(&self, version: &str) -> bool {
        self.version.as_deref() == Some(version)
    }
}

/// Checks the `archive.extracted` state, and returns the change that would unpack the archive if
/// that is needed.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    args.at_most_one(&["skip_files_list_verify", "skip_verify"])?;
    args.at_most_one(&["clean", "clean_parent"])?;
    let name = absolute_path_arg(host, args, "name")?;

    // The record is a cached note of the archive version that was last extracted, and of its
    // listing.
    let record = ExtractionRecord::read(host, args)?;
    if host.metadata(&name)?.is_some_and(|metadata| metadata.is_file()) {
        return Err(cannot("extract to", name)("the path is a file; set name to a directory"));
    }

    // The path in `if_missing` proves nothing if the last extraction was interrupted.
    if args.non_empty("if_missing").is_some() && !record.has_version(UNFINISHED) {
        let path = absolute_path_arg(host, args, "if_missing")?;
        if host.file_type(&path)?.is_some() {
            return CheckOutcome::in_sync(format!("Path {path} exists"));
        }
    }

    // An earlier state may still provide the source or install unzip.
    let origin = ContentSource::choose(host, args)?;
    let format = ArchiveFormat::detect(args, origin.file_name())?;
    let owner = Ownership::read(args)?;
    let missing_unzip = (format == ArchiveFormat::Zip && host.which("unzip").is_none())
        .then(|| "unzip is not installed".into());
    if let Some(problem) = origin.missing_local_file(host).or(missing_unzip) {
        return CheckOutcome::missing_prerequisite(problem);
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

    // Without the directory, the archive must be unpacked anyway. Delay the download until the
    // change is applied, but report a bad `source_hash` now.
    if extraction.origin.is_remote() && !host.is_dir(&extraction.dir) {
        extraction.origin.checksum(host)?;
        return CheckOutcome::needs_change(extraction.predicted_result(), |host| {
            extraction.compare(host)?.apply(host)
        });
    }

    // If the archive's members are not recorded yet, the comparison has to download it. A failure
    // counts only as a missing prerequisite, because an earlier state may still fix it, for example
    // by installing curl.
    if extraction.origin.is_remote()
        && extraction.needs_download(host)?
        && let Err(FunctionError::Failed(problem)) = extraction.origin.download(host)
    {
        return CheckOutcome::missing_prerequisite(problem);
    }

    extraction.compare(host)
}

impl Extraction {
    /// Compares the directory with the archive's members, and returns the change that is needed:
    /// unpack the archive, correct only the ownership and the cached record, or nothing.
    fn compare(self, host: &Host) -> CheckResult {
        let args = &self.args;

        // The record is a cached note of the archive version that was last extracted, and of its
        // listing.
        let version = self.version(host)?;
        let is_recorded = self.record.has_version(&version);
        if is_recorded && args.flag("skip_files_list_verify", false)? && host.is_dir(&self.dir) {
            return CheckOutcome::in_sync(
                "Archive was not extracted again, because its hash is unchanged",
            );
        }

        // Use the cached listing if it is for this version, which avoids fetching the archive.
        let list = if is_recorded {
            self.record.list.clone()
        } else {
            self.format.list(host, args, self.archive(host)?.path())?
        };
        let members = self.format.parse_members(&list)?;
        self.check_top_level(&members)?;

        let (is_complete, conflicts) = self.find_existing_members(host, &members)?;
        let is_outdated = !is_recorded
            && self.record.version.is_some()
            && args.flag("source_hash_update", false)?;
        let wrong_owner = self.paths_with_wrong_owner(host, &members)?;

        if !is_complete
            || is_outdated
            || self.record.has_version(UNFINISHED)
            || args.flag("overwrite", false)?
        {
            return CheckOutcome::needs_change(self.predicted_result(), move |host| {
                let report = self.extract(host, &members, conflicts)?;
                self.record.write(host, &version, &list).map(|()| report)
            });
        }

        // All members are in place. At most their ownership and the record need an update.
        let changes =
            if wrong_owner.is_empty() { json!({}) } else { json!({"updated ownership": true}) };
        let report = StateResult::new("All files in archive are already present", changes);
        if is_recorded && wrong_owner.is_empty() {
            return CheckOutcome::in_sync(report.comment);
        }

        // An update of the record alone counts as success in a dry run, not as a pending change.
        let predicted =
            StateResult { result: wrong_owner.is_empty().then_some(true), ..report.clone() };
        Ok(CheckOutcome::NeedsChange(Change::new(predicted, move |host| {
            self.set_owner(host, &wrong_owner)?;
            self.record.write(host, &version, &list).map(|()| report)
        })))
    }

    /// Returns whether a remote archive must be downloaded to learn its version or its members.
    fn needs_download(&self, host: &Host) -> Result<bool, FunctionError> {
        let is_hashed = self.args.flag("use_etag", false)? && self.origin.checksum(host)?.is_none();
        Ok(is_hashed || !self.record.has_version(&self.version(host)?))
    }

    /// Returns the result that a dry run reports when the archive would be extracted.
    fn predicted_result(&self) -> StateResult {
        let url = without_password(&self.origin.url);
        let dir = self.dir.display();
        StateResult::new(
            format!("Archive {url} would be extracted to {dir}/"),
            json!({"extracted": url}),
        )
    }

    /// Returns the archive as a local file. The first call fetches it and verifies its hash.
    fn archive(&self, host: &Host) -> Result<&Fetched, FunctionError> {
        if let Some(archive) = self.archive.get() {
            return Ok(archive);
        }

        // Unlike other states, this one also verifies the hash of a `salt://` source.
        let archive = self.origin.fetch(host)?;
        if self.origin.is_from_tree() {
            self.origin.check_hash(host, &archive)?;
        }
        Ok(self.archive.get_or_init(|| archive))
    }

    /// Returns a string that distinguishes this archive from earlier archives at the same source.
    ///
    /// The version is the expected checksum if there is one, and otherwise a hash of the content. A
    /// remote archive with neither a checksum nor `use_etag` is assumed never to change, and has
    /// the version "unverified".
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

    /// Fails if the archive is empty. With `enforce_toplevel` (the default), also fails if the top
    /// level of the archive has a file or more than one directory.
    fn check_top_level(&self, members: &[ArchiveMember]) -> Result<(), FunctionError> {
        let top = top_level(members);
        let count = |kind| top.iter().filter(|member| member.kind == kind).count();
        if top.is_empty() {
            return Err(cannot("extract", without_password(&self.origin.url))(
                "the archive is empty",
            ));
        }

        if self.args.flag("enforce_toplevel", true)?
            && (count(MemberKind::Directory) > 1 || count(MemberKind::File) > 0)
        {
            return Err(FunctionError::Failed(
                "Archive does not have a single top-level directory: set enforce_toplevel to False"
                    .into(),
            ));
        }

        Ok(())
    }

    /// Looks for each archive member in the target directory.
    ///
    /// Returns whether all members exist with the right file type, and the paths that are occupied
    /// by a file of another type. Fails if there is such a path and none of `force`, `clean` and
    /// `clean_parent` allows its removal.
    fn find_existing_members(
        &self,
        host: &Host,
        members: &[ArchiveMember],
    ) -> Result<(bool, Vec<PathBuf>), FunctionError> {
        let mut is_complete = true;
        let mut conflicts = Vec::new();
        for member in members {
            let path = self.dir.join(&member.path);
            let has_right_type = host.symlink_metadata(&path)?.map(|metadata| match member.kind {
                MemberKind::Directory => metadata.is_dir(),
                MemberKind::Link => metadata.is_symlink(),
                MemberKind::File => !metadata.is_dir(),
            });
            is_complete &= has_right_type == Some(true);
            if has_right_type == Some(false) {
                conflicts.push(path);
            }
        }

        let may_remove = self.args.flag("force", false)?
            || self.args.flag("clean", false)?
            || self.args.flag("clean_parent", false)?;

        // tar creates an empty file in place of a link, and replaces it only when it finishes. Such
        // a leftover from an interrupted extraction may always be removed.
        let is_placeholder = |path: &Path| {
            self.record.has_version(UNFINISHED)
                && matches!(
                    host.symlink_metadata(path),
                    Ok(Some(metadata)) if metadata.is_file() && metadata.len() == 0
                )
        };

        match conflicts.iter().find(|path| !may_remove && !is_placeholder(path)) {
            Some(path) => Err(FunctionError::Failed(format!(
                "{} exists, but its file type differs from that in the archive: set force to True \
                 to replace it",
                path.display()
            ))),
            None => Ok((is_complete, conflicts)),
        }
    }

    /// Returns the paths in the target directory of the archive's top-level members.
    fn top_level_paths(&self, members: &[ArchiveMember]) -> Vec<PathBuf> {
        top_level(members).iter().map(|member| self.dir.join(&member.path)).collect()
    }

    /// Returns the extracted paths whose owner or group differs from the `user` and `group`
    /// arguments.
    ///
    /// If `enforce_ownership_on` is set, only that path and its contents are examined. Fails if
    /// that path is outside the target directory.
    fn paths_with_wrong_owner(
        &self,
        host: &Host,
        members: &[ArchiveMember],
    ) -> Result<Vec<PathBuf>, FunctionError> {
        let mut roots = self.top_level_paths(members);
        if self.args.non_empty("enforce_ownership_on").is_some() {
            roots = vec![absolute_path_arg(host, &self.args, "enforce_ownership_on")?.into()];
            if !roots[0].starts_with(&self.dir) {
                return Err(ArgumentError(format!(
                    "enforce_ownership_on must be within {}",
                    self.dir.display()
                ))
                .into());
            }
        }

        if self.owner.user.is_none() && self.owner.group.is_none() {
            return Ok(Vec::new());
        }

        let mut entries = Vec::new();
        for root in roots {
            let Some(metadata) = host.symlink_metadata(&root)? else { continue };
            entries.extend(host.walk(&root, if metadata.is_dir() { usize::MAX } else { 0 })?);
            entries.push((root, metadata));
        }

        Ok(entries
            .into_iter()
            .filter(|(_, metadata)| !self.owner.changes(host, metadata).is_empty())
            .map(|(path, _)| path)
            .collect())
    }

    /// Changes the owner and group of `paths` to those that the state requests.
    fn set_owner(&self, host: &HostMut, paths: &[PathBuf]) -> Result<(), FunctionError> {
        let owner = self.owner.permissions(host)?;

        // Change each directory after its contents. Once a directory belongs to the user, hard
        // links in it are no longer trusted, and changing them may be refused.
        let mut paths = Vec::from_iter(paths);
        paths.sort();
        paths
            .iter()
            .rev()
            .try_for_each(|path| host.set_permissions_below(&self.dir, path, None, owner))
    }

    /// Unpacks the archive, sets modes and ownership, and returns the state's result.
    ///
    /// `removed` lists conflicting paths to delete first. The cached [`ExtractionRecord`] is left
    /// marked as unfinished, and the caller must write the final one.
    fn extract(
        &self,
        host: &HostMut,
        members: &[ArchiveMember],
        mut removed: Vec<PathBuf>,
    ) -> Result<StateResult, FunctionError> {
        let args = &self.args;
        let dir = &self.dir;
        let mut changes = json!({});
        let archive = self.archive(host)?;
        let owner = self.owner.permissions(host)?;
        let names = super::trim_names(
            args,
            members.iter().map(|member| member.path.display().to_string()),
        )?;

        // Mark the record before the first change, so that an interrupted extraction is repeated.
        self.record.write(host, UNFINISHED, "")?;

        // Clear the way, and create the target directory.
        if args.flag("clean_parent", false)? {
            host.remove(dir)?;
            removed = vec![dir.clone()];
        } else if args.flag("clean", false)? {
            removed = self.top_level_paths(members);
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

        // Without `extract_perms`, replace the modes from the zip file with the defaults.
        if self.format == ArchiveFormat::Zip && !args.flag("extract_perms", true)? {
            reset_modes(host, dir, members)?;
        }

        let wrong_owner = self.paths_with_wrong_owner(host, members)?;
        if !wrong_owner.is_empty() {
            self.set_owner(host, &wrong_owner)?;
            changes["updated ownership"] = true.into();
        }

        changes["extracted_files"] = names;
        let mut comment =
            format!("{} extracted to {}/", without_password(&self.origin.url), dir.display());
        if let Some(limit) = super::trim_limit(args)? {
            comment += &format!(". Output was trimmed to {limit} number of lines");
        }
        Ok(StateResult::new(comment, changes))
    }
}
