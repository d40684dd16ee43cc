//! The `file.managed` and `file.serialize` states, which manage the content, owner and mode of one
//! file.

use super::content::Content;
use super::{Ownership, absolute_path_arg, attributes, diff, ensure_parent, ownership};
use crate::host::{Permissions, cache_dir, cannot};
use crate::paths::TemporaryFile;
use crate::source::ContentSource;
use crate::{Args, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Program, StateResult};
use rustix::fs::{FileType, Mode};
use saltern_wire::master_options::SaltVersion;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A file that a state manages, with its condition at the time of the check.
struct ManagedFile {
    args: Args,
    /// The absolute path in the state's `name` argument.
    name: String,
    /// The path to write to. This is the link's target if `name` is a symlink that is followed, and
    /// otherwise `name`.
    path: PathBuf,
    /// The metadata of `path`, or `None` if it does not exist.
    metadata: Option<Metadata>,
    /// The desired owner and mode.
    ownership: Ownership,
    /// The description of a merge by `file.serialize`, which a real run reports instead of the
    /// diff.
    data_diff: Option<Value>,
    /// Whether the file has the checksum of its source, which was therefore not fetched.
    has_checksum: bool,
}

/// Checks the `file.managed` state. A remote source is downloaded only if it is needed for the
/// comparison.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    args.at_most_one(&["source", "contents", "contents_pillar", "contents_grains"])?;
    let has_source = args.non_empty("source").is_some();
    let keeps_mode =
        has_source && args.text("mode")?.is_some_and(|mode| mode.eq_ignore_ascii_case("keep"));
    let mut file = ManagedFile::find(
        host,
        args,
        if keeps_mode { None } else { ownership::mode(args, "mode")? },
    )?;

    // Handle the cases that need no source file.
    if let Some(comment) = file.skip_reason(host)? {
        return CheckOutcome::in_sync(comment);
    }
    if !args.flag("replace", true)? && host.is_file(&file.name) {
        return file.compare(host, None);
    }
    if !has_source {
        return file.compare(host, Content::inline(host, args)?);
    }

    let origin = ContentSource::choose(host, args)?;
    if let Some(problem) = origin.missing_local_file(host) {
        return CheckOutcome::missing_prerequisite(problem);
    }

    // Rendering a template into its own file would destroy it. If `path` is a link, only the link
    // is replaced.
    let is_template = args.non_empty("template").is_some();
    if is_template
        && host.link(&file.path).is_none()
        && origin.local_path().is_some_and(|path| host.resolve(path) == host.resolve(&file.path))
    {
        return Err(FunctionError::Failed(format!(
            "Source file cannot be the same as destination: rendering {} would overwrite the \
             template; keep the template in another file",
            file.name
        )));
    }

    // The checksum of a template says nothing about the rendered file.
    let checksum =
        if origin.is_from_tree() { None } else { origin.checksum(host)?.filter(|_| !is_template) };

    if origin.is_remote() && host.open(&file.path)?.is_none() {
        // The file is new, so the download can wait until the change is applied.
        return CheckOutcome::needs_change(
            file.predicted_result(json!({"newfile": file.name})),
            move |host| {
                let content = Content::from_source(host, &file.args, &origin, &file.name)?;
                file.compare(host, Some(content))?.apply(host)
            },
        );
    }

    if keeps_mode {
        file.ownership.mode = source_mode(host, &origin)?;
    }

    // A file that already has the expected checksum does not need its source, unless it is written
    // again as a set-id program.
    if let Some(checksum) = checksum
        && !file.needs_set_id_change(host)?
        && host.link(&file.path).is_none()
        && let Some(old) = host.open(&file.path)?
        && checksum.matches(old).map_err(cannot("read", &file.name))?
    {
        file.has_checksum = true;
        return file.compare(host, None);
    }

    let content = Content::from_source(host, args, &origin, &file.name)?;
    file.compare(host, Some(content))
}

/// Checks the `file.serialize` state.
pub(super) fn serialize(host: &Host, args: &Args) -> CheckResult {
    let mut file = ManagedFile::find(host, args, ownership::mode(args, "mode")?)?;
    if let Some(comment) = file.skip_reason(host)? {
        return CheckOutcome::in_sync(comment);
    }

    let (content, data_diff) = Content::serialized(host, args, &file.name)?.unzip();
    if args.flag("show_changes", true)? && host.tree().option("obfuscate_templates")?.is_none() {
        file.data_diff = data_diff.flatten();
    }
    let mut outcome = file.compare(host, content)?;

    if args.non_empty("check_cmd").is_some() && host.salt_version() == SaltVersion::V3006 {
        outcome = outcome.with_warning(
            "check_cmd gets the new file before that is installed. Salt 3006 runs the command \
             afterwards, and without the file's name",
        );
    }
    if args.non_empty("deserializer_opts").is_some() && !args.flag("merge_if_exists", false)? {
        return Ok(outcome.with_warning(
            "The 'deserializer_opts' option is ignored unless merge_if_exists is set to True.",
        ));
    }
    Ok(outcome)
}

/// Compares the file `name` with `content`, and with the owner, mode and attributes in `args`. If
/// `content` is `None`, any content is accepted.
pub(super) fn check_content(host: &Host, args: &Args, content: Option<Content>) -> CheckResult {
    let file = ManagedFile::find(host, args, ownership::mode(args, "mode")?)?;
    if let Some(comment) = file.skip_reason(host)? {
        return CheckOutcome::in_sync(comment);
    }
    file.compare(host, content)
}

/// Returns the mode that `mode: keep` copies from `origin`, or `None` for a download.
pub(super) fn source_mode(
    host: &Host,
    origin: &ContentSource,
) -> Result<Option<u32>, FunctionError> {
    if origin.is_remote() {
        return Ok(None);
    }
    let source = origin.fetch(host)?.open()?.metadata();
    let source = source.map_err(cannot("read the mode of", &origin.url))?;
    Ok(origin.mode(host)?.or(Permissions::of(&source).mode))
}

impl ManagedFile {
    /// Looks up the file that the `name` argument refers to. `mode` is its desired mode.
    ///
    /// Also validates `dir_mode` and `attrs`, so that a mistake in them fails the check.
    fn find(host: &Host, args: &Args, mode: Option<u32>) -> Result<Self, FunctionError> {
        let name = absolute_path_arg(host, args, "name")?;
        let mut path = PathBuf::from(&name);
        let mut metadata = host.symlink_metadata(&path)?;
        if args.flag("follow_symlinks", true)?
            && metadata.as_ref().is_some_and(Metadata::is_symlink)
        {
            path = host.follow(&name)?;
            metadata = host.symlink_metadata(&path)?;
        }

        let ownership = Ownership::read(args)?.with_mode(mode);
        ownership.for_parent_dirs(args)?;
        attributes::desired_flags(args)?;
        Ok(Self {
            args: args.clone(),
            metadata,
            name,
            path,
            ownership,
            data_diff: None,
            has_checksum: false,
        })
    }

    /// Returns the state's comment if the file is skipped because it is missing and `create` is
    /// false. Fails if the path is a directory.
    fn skip_reason(&self, host: &Host) -> Result<Option<String>, FunctionError> {
        let name = &self.name;
        if !self.args.flag("create", true)? && !host.is_file(name) {
            return Ok(Some(format!("File {name} is not present and is not set for creation")));
        }
        if self.metadata.as_ref().is_some_and(|metadata| !metadata.is_file()) && host.is_dir(name) {
            return Err(FunctionError::Failed(format!("Specified target {name} is a directory")));
        }
        Ok(None)
    }

    /// Returns the result that a dry run reports for `changes`.
    fn predicted_result(&self, changes: Value) -> StateResult {
        let note = "Note: No changes made, actual changes may\nbe different due to other states.";
        StateResult::new(format!("The file {} is set to be changed\n{note}", self.name), changes)
    }

    /// Compares the file with the desired content, owner, mode and attributes, and returns the
    /// change that is needed. If `content` is `None`, any content is accepted.
    fn compare(self, host: &Host, content: Option<Content>) -> CheckResult {
        let name = &self.name;
        let args = &self.args;

        let Some(metadata) = &self.metadata else { return self.plan_creation(host, content) };
        let mut changes = Map::new();
        let mut is_ignored = false;
        if content.is_some() && metadata.is_symlink() {
            changes.insert("diff".into(), "Replace symbolic link with regular file".into());
        } else if let Some(content) = &content
            && let Some([old, new]) = content.differs_from(host.open_existing(&self.path)?, name)?
        {
            changes.insert("diff".into(), self.describe_change(host, &old, &new)?.into());
            is_ignored = diff::is_ignored(args, &old, &new)?;
        }

        changes.extend(self.ownership.changes(host, metadata));
        changes.extend(attributes::changes(host, args, &self.path)?);

        if changes.is_empty() {
            let state = if content.is_some() {
                "is in the correct state"
            } else {
                "exists with proper permissions. No changes made."
            };
            return CheckOutcome::in_sync(format!("File {name} {state}"));
        }

        // If the only difference is one that the `ignore_*` arguments cover, states that watch this
        // one are not triggered.
        let has_new_content = changes.contains_key("diff");
        let skip_req = is_ignored && changes.len() == 1;
        let mut report = StateResult::new(format!("File {name} updated"), changes.clone());
        report.skip_req = skip_req;
        if let Some(data_diff) = &self.data_diff {
            report.changes["diff"] = data_diff.clone();
        }
        CheckOutcome::needs_change(
            StateResult { skip_req, ..self.predicted_result(changes.into()) },
            move |host| {
                match content {
                    Some(content) if has_new_content => self.write(host, &content)?,
                    content => self.set_attributes(host, content.as_ref())?,
                }
                Ok(report)
            },
        )
    }

    /// Returns the diff to report, unless the setting `obfuscate_templates` hides it.
    fn describe_change(
        &self,
        host: &Host,
        old: &[u8],
        new: &[u8],
    ) -> Result<String, FunctionError> {
        if host.tree().option("obfuscate_templates")?.is_some() {
            return Ok(super::OBFUSCATED.into());
        }
        Ok(diff::describe_change(&self.args, old, new)?)
    }

    /// Returns the change that creates the missing file. Without `content`, the file is created
    /// empty.
    fn plan_creation(self, host: &Host, content: Option<Content>) -> CheckResult {
        let name = &self.name;
        let args = &self.args;

        let mut predicted = json!({"newfile": name});
        let mut comment = format!("File {name} updated");
        let mut changes = json!({"diff": "New file"});
        match &content {
            None => {
                changes = json!({"new": format!("file {name} created")});
                comment = "Empty file".into();
            }
            Some(content) if args.flag("new_file_diff", false)? => {
                let [old, new] = content.differs_from(io::empty(), name)?.unwrap_or_default();
                changes = json!({"diff": self.describe_change(host, &old, &new)?});
                predicted = changes.clone();
            }
            Some(_) => {}
        }

        // Salt starts from a temporary file that belongs to the minion's user and has mode 0600. It
        // reports the owner and mode that differ from that file, so do the same.
        let private = Permissions::own().or(Permissions::mode(0o600));
        let mode = self.ownership.mode.or(args.non_empty("source").map(|_| 0o666 & !host.umask()));
        for (key, value) in self.ownership.with_mode(mode).changes_from(host, private) {
            changes[key] = value;
        }

        CheckOutcome::needs_change(self.predicted_result(predicted), move |host| {
            self.write(host, &content.unwrap_or(Content::Bytes(Vec::new())))?;
            Ok(StateResult::new(comment, changes))
        })
    }

    /// Returns whether the desired mode makes a set-uid or set-gid program of the file.
    fn is_set_id(&self) -> bool {
        self.ownership.mode.is_some_and(|mode| mode & (Mode::SUID | Mode::SGID).bits() != 0)
    }

    /// Returns whether the file is to be a set-id program, and needs a change of its attributes.
    fn needs_set_id_change(&self, host: &Host) -> Result<bool, FunctionError> {
        let Some(metadata) = self.metadata.as_ref().filter(|_| self.is_set_id()) else {
            return Ok(false);
        };
        Ok(!self.ownership.changes(host, metadata).is_empty()
            || !attributes::changes(host, &self.args, &self.path)?.is_empty())
    }

    /// Gives the existing file the desired owner, mode and attributes. `content` is the desired
    /// content, if the check has found it in the file.
    fn set_attributes(
        &self,
        host: &HostMut,
        content: Option<&Content>,
    ) -> Result<(), FunctionError> {
        let path = &self.path;
        let mut permissions = self.ownership.permissions(host)?;
        attributes::with_attributes(host, &self.args, path, || {
            // A set-id program gets a new file. A user may have swapped the present one since the
            // check, or still have it mapped, and writing to a mapping does not clear the bits.
            if let Some(content) = content.filter(|_| self.is_set_id()) {
                return host.replace(path, &mut content.open()?, permissions);
            }

            // An owner or group that was right is left alone, so that no other file can get it.
            let checked = self.metadata.as_ref();
            permissions.uid.take_if(|uid| checked.is_some_and(|old| old.uid() == *uid));
            permissions.gid.take_if(|gid| checked.is_some_and(|old| old.gid() == *gid));
            if content.is_some() || self.has_checksum {
                return host.take_over(path, permissions);
            }

            let expected = checked.map(|old| FileType::from_raw_mode(old.mode()));
            host.set_permissions(path, expected, permissions)
        })
    }

    /// Writes `content` to the file with the desired owner, mode and attributes.
    fn write(&self, host: &HostMut, content: &Content) -> Result<(), FunctionError> {
        let args = &self.args;
        let path = &self.path;
        let mut permissions = self.ownership.permissions(host)?;

        if host.link(path).is_some()
            && let Ok(Some(target)) = host.metadata(path)
            && target.is_file()
        {
            // A file that replaces a symlink inherits the owner and mode of the link's target, so
            // that it is equally private. It never inherits set-id bits, and it inherits nothing
            // through another user's link to a file that this user does not own.
            let target = Permissions::of(&target);
            permissions = permissions
                .or(Permissions { mode: target.mode.map(|mode| mode & 0o777), ..target });
        }

        self.run_check_cmd(host, content, permissions)?;
        ensure_parent(
            host,
            args,
            path,
            &self.ownership.for_parent_dirs(args)?,
            "Parent directory not present",
        )?;

        self.back_up(host)?;
        attributes::with_attributes(host, args, path, || {
            host.replace(path, &mut content.open()?, permissions)
        })
    }

    /// Runs each `check_cmd` on a temporary copy of the new content, and fails if one exits with an
    /// error.
    ///
    /// The copy gives no permissions to other users, because the real file may be protected only by
    /// its directory.
    fn run_check_cmd(
        &self,
        host: &HostMut,
        content: &Content,
        permissions: Permissions,
    ) -> Result<(), FunctionError> {
        if self.args.non_empty("check_cmd").is_none() {
            return Ok(());
        }

        for command in self.args.texts("check_cmd")? {
            // Write the content to a temporary file.
            let dir = self
                .args
                .non_empty_text("tmp_dir")?
                .map_or_else(std::env::temp_dir, |dir| host.path(dir));

            let suffix = self.args.text("tmp_ext")?.unwrap_or_default();
            let mut content = content.open()?;

            // The command may run as another user, who must be able to read the copy.
            let reader = host.with_login(Program::default()).runas.and_then(|user| host.uid(&user));
            let copy = TemporaryFile::create(&dir, &suffix, reader, permissions.uid).and_then(
                |(copy, mut file)| {
                    io::copy(&mut content, &mut file)?;
                    Permissions { mode: permissions.mode.map(|mode| mode & 0o770), ..permissions }
                        .apply(&file)?;
                    Ok(copy)
                },
            );

            let copy = copy.map_err(cannot("write a copy for check_cmd to", dir))?;

            // Run the command with the path of the copy as its last argument.
            let line = format!("{} \"$1\"", command.trim_end());
            let shell = host.grain("shell").unwrap_or("/bin/sh");
            let check =
                Program::new(shell).args(["-c", &line, shell, &copy.path().to_string_lossy()]);
            let finished = host.reversibly(&[], || host.run(&check))?;

            if finished.retcode != 0 {
                let output: String = [finished.stdout, finished.stderr]
                    .iter()
                    .filter(|text| !text.is_empty())
                    .flat_map(|text| ["\n", text])
                    .collect();
                return Err(FunctionError::Failed(format!("check_cmd execution failed{output}")));
            }
        }

        Ok(())
    }

    /// If `backup`, or else the setting `backup_mode`, is `minion` or `both`, copies the existing
    /// file into the minion's cache. The copy is named after the file's path and the current time.
    fn back_up(&self, host: &HostMut) -> Result<(), FunctionError> {
        let location = match self.args.non_empty("backup") {
            Some(location) => Some(location.clone()),
            None if self.metadata.is_some() => host.tree().option("backup_mode")?,
            None => None,
        };
        let is_requested =
            location.is_some_and(|location| location == "minion" || location == "both");
        let Some(metadata) =
            self.metadata.as_ref().filter(|metadata| is_requested && metadata.is_file())
        else {
            return Ok(());
        };

        let now = i64::try_from(host.context.clock.wall_unix_micros()).unwrap_or_default();
        let now = jiff::Timestamp::from_microsecond(now)
            .unwrap_or_default()
            .strftime("%a_%b_%d_%H:%M:%S_%6f_%Y");
        let backup = PathBuf::from(format!(
            "{}/file_backup{}_{now}",
            cache_dir(),
            host.resolve(&self.path).display()
        ));
        host.create_cache_dir(backup.parent().unwrap_or(Path::new(cache_dir())))?;
        host.replace(&backup, &mut host.open_existing(&self.path)?, Permissions::of(metadata))
    }
}
