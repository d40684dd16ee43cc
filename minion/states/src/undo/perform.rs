//! Performs the steps of an undo on the host.
//!
//! **Invariants.** Each step can be repeated. A step removes only an empty directory, writes
//! nothing through a link that has taken the place of a directory, and replaces a file only after
//! it has been copied. An automatic undo makes that copy here. An operator's undo is a run, and its
//! own journal has the copy.
//!
//! Those copies expire. If the content may exist nowhere else, either kind of undo copies it to
//! [`KEPT_DIR`], where it stays much longer, and names that copy. It does not refuse the step,
//! which may be the one that brings the host back.

use super::journal::{ChangedPath, Journal, RecordedCall};
use super::log::{Backup, Record};
use super::retention::{KEPT_DAYS, KEPT_DIR, size_of_tree};
use super::snapshot::{COPY_BYTES_MAX, Kind, Snapshot};
use super::steps::{Action, Step};
use super::writer::{TOO_LARGE, Writer, has_secret};
use super::{DIR, StepOutcome, create_private_dir, run_dir};
use crate::secrets::KnownSecrets;
use rustix::fs::{OFlags, syncfs};
use saltern_modules::paths::{LastLink, ResolvedPath};
use saltern_modules::undo::{CallKind, Reversal, UndoPhase, unified_diff};
use saltern_modules::{FunctionError, Host, HostMut, Invocation, find_state};
use saltern_system::disk::SystemDisk;
use saltern_wire::io::Disk;
use saltern_wire::{JobId, Map, StateResult, fault_point};
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// The directory, in that of a run, for the files that its automatic undo has replaced.
const REPLACED_DIR: &str = "replaced";

/// The time after which an automatic undo gives up on one call. A command that waits for the lost
/// network must not keep the next step from bringing it back. systemd waits 90 s for a service.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// An undo that a host makes by itself.
pub(crate) struct AutomaticUndo<'a> {
    host: &'a HostMut,
    jid: JobId,
    secrets: KnownSecrets,
    replaced_dir: PathBuf,
    kept_dir: PathBuf,
    /// The size of the copies in both directories.
    copied_bytes: u64,
    /// Whether the undo [leaves former content unrestored](loses_content).
    loses_content: bool,
    /// Whether a step has failed, so that an operator may need the whole journal.
    pub has_failed: bool,
}

/// An operator's undo of a run that has ended.
pub(crate) struct OperatorUndo {
    pub jid: JobId,
    pub journal: Journal,
    pub steps: Vec<Step>,
    /// The later runs that are still in effect, newest first.
    newer: Vec<(JobId, Journal)>,
    kept_dir: PathBuf,
    /// Whether the undo [leaves former content unrestored](loses_content).
    loses_content: bool,
}

impl<'a> AutomaticUndo<'a> {
    /// Prepares to undo changes of the run `jid`.
    pub(crate) fn new(host: &'a HostMut, data_dir: &Path, jid: JobId) -> Self {
        let replaced_dir = run_dir(data_dir, jid).join(REPLACED_DIR);
        let kept_dir = kept_dir(data_dir, jid);
        let copied_bytes = size_of_tree(&replaced_dir) + size_of_tree(&kept_dir);
        Self {
            host,
            jid,
            secrets: KnownSecrets::load(data_dir),
            replaced_dir,
            kept_dir,
            copied_bytes,
            loses_content: false,
            has_failed: false,
        }
    }

    /// Performs all steps of `journal`, whichever of them fail. Notes each call in `writer`, so
    /// that it is not made again after a crash.
    pub(crate) fn perform_all(
        &mut self,
        journal: &Journal,
        mut writer: Option<&mut Writer>,
    ) -> Vec<StepOutcome> {
        let steps = journal.steps();
        self.loses_content = loses_content(journal, &steps, |_| false);

        let mut outcomes = Vec::new();
        for step in steps {
            let result = match &step.action {
                Action::Restore(path) => self
                    .restore(journal, path)
                    .map_err(|reason| keep_former_content(&self.kept_dir, journal, path, reason)),
                Action::Call(position) => self.call(journal, &journal.calls[position]),
                Action::Skip { reason, .. } => Err(reason.clone()),
            };
            if let (Action::Call(position), Ok(_), Some(writer)) =
                (&step.action, &result, &mut writer)
            {
                sync_configuration(self.host);
                writer.add(Record::Called { position: *position, by: self.jid });
                drop(writer.sync());
            }
            fault_point!("undo.step.after");

            self.has_failed |= result.is_err() && journal.phase_of(&step).is_some();
            outcomes.push(result.map_err(|reason| not_undone(journal, &step, &reason)));
        }
        outcomes
    }

    /// Restores `path`, even if it has changed since the run.
    pub(super) fn restore(&mut self, journal: &Journal, path: &Path) -> StepOutcome {
        let known = &journal.paths[path];
        let summary = summary_of_path(known, path);
        let with_copy = |copy: &Path| {
            format!("{summary} (its last content is in {} for {KEPT_DAYS} days)", copy.display())
        };
        let Some(current) = pending_change(self.host, known, path)? else {
            // The step may have been made before a crash.
            let copy = path_of_copy(&self.kept_dir, path);
            return Ok(if copy.is_file() { with_copy(&copy) } else { summary.clone() });
        };

        let mut outcome = summary.clone();
        if let Some(content) = current.content().filter(|_| current.kind != known.before.kind) {
            if self.copied_bytes + content.bytes > COPY_BYTES_MAX {
                return Err(TOO_LARGE.into());
            }

            // A secret that the run has written from its pillar is still on the masters.
            let bytes = self.host.read(path).map_err(reason_of)?.unwrap_or_default();
            if may_be_last_copy(journal, known, &current, self.loses_content) {
                outcome = with_copy(&save_copy(&self.kept_dir, path, &bytes).map_err(not_copied)?);
                self.copied_bytes += content.bytes;
            } else if !has_secret(&self.secrets, &bytes) {
                save_copy(&self.replaced_dir, path, &bytes).map_err(not_copied)?;
                self.copied_bytes += content.bytes;
            }
        }

        write_back(self.host, journal, path, &current).map(|()| outcome)
    }

    /// Makes `call` within [`CALL_TIMEOUT`], unless that was done before a crash.
    fn call(&self, journal: &Journal, call: &RecordedCall) -> StepOutcome {
        if call.made_by.is_none() {
            let host = self.host.detached();
            let stopper = host.stop_guard();
            let (_canceller, cancelled) = channel::<()>();
            std::thread::spawn(move || match cancelled.recv_timeout(CALL_TIMEOUT) {
                Err(RecvTimeoutError::Timeout) => drop(stopper),
                Ok(()) | Err(RecvTimeoutError::Disconnected) => drop(stopper.disarm()),
            });

            let too_slow = || format!("that took more than {} s", CALL_TIMEOUT.as_secs());
            make_call(&host, journal, call)
                .map_err(|reason| if host.is_stopped() { too_slow() } else { reason })?;
        }
        Ok(summary_of_call(journal, call))
    }
}

impl OperatorUndo {
    /// Prepares the undo of the newest run for whose jid `is_wanted` holds. Returns `None` if the
    /// undo journal has no such run.
    pub(crate) fn find(
        host: &Host,
        data_dir: &Path,
        is_wanted: impl Fn(JobId) -> bool,
    ) -> Option<Self> {
        let mut newer = Journal::load_all(data_dir);
        newer.retain(|(_, journal)| journal.changed_states().next().is_some());
        newer.truncate(newer.iter().position(|(jid, _)| is_wanted(*jid))? + 1);
        let (jid, journal) = newer.pop()?;

        // A run and its undo cancel each other out.
        let undos = Vec::from_iter(newer.iter().filter_map(|(_, other)| other.undone_by));
        newer.retain(|(other, run)| {
            run.undone_by.is_none() && !undos.contains(other) && journal.undone_by != Some(*other)
        });
        let mut undo = Self {
            jid,
            steps: journal.steps(),
            journal,
            newer,
            kept_dir: kept_dir(data_dir, jid),
            loses_content: false,
        };
        undo.loses_content =
            loses_content(&undo.journal, &undo.steps, |path| undo.check_path(host, path).is_err());

        // A second attempt reloads again if it restores a file that the first one has refused.
        let restores_a_file = undo.steps.iter().any(|step| {
            matches!(&step.action, Action::Restore(path)
                if undo.check_path(host, path).is_ok_and(|current| current.is_some()))
        });
        for call in undo.journal.calls.values_mut() {
            call.made_by.take_if(|_| restores_a_file && call.reversal.phase == UndoPhase::Repeat);
        }
        Some(undo)
    }

    /// Performs `step` as a part of the run `by`, or only predicts it if `by` is `None`.
    pub(crate) fn perform(&self, host: &HostMut, step: &Step, by: Option<JobId>) -> StateResult {
        let comment =
            |reason: &str| format!("Not undone: {}", not_undone(&self.journal, step, reason));
        let mut warnings = Vec::new();
        let result = match &step.action {
            Action::Restore(path) => self.restore(host, path, by.is_none(), &mut warnings),
            Action::Call(position) => self.call(host, *position, by),
            Action::Skip { reason, .. } => return StateResult::unchanged(comment(reason)),
        };

        let report = match result {
            Ok(None) => StateResult::unchanged("This change is already undone"),
            Ok(Some((summary, changes))) if by.is_some() => {
                StateResult::new(format!("The undo has {summary}"), changes)
            }
            Ok(Some((summary, changes))) => StateResult {
                result: None,
                ..StateResult::new(format!("The undo would have {summary}"), changes)
            },
            Err(reason) => StateResult::failure(comment(&reason)),
        };
        StateResult { warnings, ..report }
    }

    /// Returns whether the results of `step` must not show content.
    pub(crate) fn is_hidden(&self, step: &Step) -> bool {
        self.journal.states[step.state].info.is_hidden
    }

    /// Adds `record` to the journal of the run that is being undone.
    pub(crate) fn note(&self, record: Record) {
        let noted = Writer::open(&self.journal.dir).and_then(|mut writer| {
            writer.add(record);
            writer.sync()
        });
        if let Err(error) = noted {
            tracing::warn!(%error, "cannot record the progress of an undo, so another undo would \
                                    repeat its calls; check that the data directory is writable");
        }
    }

    /// Restores `path` unless this is a dry run. Returns the summary and the changes, or `None` if
    /// there is nothing to do. Names a copy that it keeps in `warnings`.
    fn restore(
        &self,
        host: &HostMut,
        path: &Path,
        test: bool,
        warnings: &mut Vec<String>,
    ) -> Result<Option<(String, Map)>, String> {
        let Some(current) = self.check_path(host, path)? else { return Ok(None) };
        let changes = self.changes_of(host, path, &current)?;
        let known = &self.journal.paths[path];

        if may_be_last_copy(&self.journal, known, &current, self.loses_content) {
            let copy = if test {
                path_of_copy(&self.kept_dir, path)
            } else {
                let bytes = host.read(path).map_err(reason_of)?.unwrap_or_default();
                save_copy(&self.kept_dir, path, &bytes).map_err(not_copied)?
            };
            warnings.push(format!(
                "The content of {} may exist nowhere else, so the undo keeps it in {} for \
                 {KEPT_DAYS} days; delete that copy if you do not need it",
                path.display(),
                copy.display()
            ));
        }

        if !test {
            write_back(host, &self.journal, path, &current).map_err(|reason| {
                keep_former_content(&self.kept_dir, &self.journal, path, reason)
            })?;
        }
        Ok(Some((summary_of_path(known, path), changes)))
    }

    /// Returns what is now at `path`, or `None` if it is as before the run. Fails with the reason
    /// if it must not be replaced.
    fn check_path(&self, host: &Host, path: &Path) -> Result<Option<Snapshot>, String> {
        let known = &self.journal.paths[path];
        let Some(current) = pending_change(host, known, path)? else { return Ok(None) };

        let Some(after) = &known.after else {
            return Err("the run was killed before it had recorded what it left there".into());
        };

        // A new directory is removed only if it is empty. Until an earlier step has unmounted it,
        // it shows the attributes and the files of another file system.
        let is_new_directory = !known.before.exists()
            && after.kind == Kind::Directory
            && current.kind == Kind::Directory;
        if is_new_directory && is_mount_point(host, path) {
            return Ok(Some(current));
        }
        if current != *after && (current.exists() || after.exists()) && !is_new_directory {
            self.check_newer_runs(|other| other.paths.contains_key(path))?;
            return Err("it has changed since the run".into());
        }

        if current.content().is_some_and(|content| content.bytes > COPY_BYTES_MAX) {
            return Err(TOO_LARGE.into());
        }
        if current.kind == Kind::Directory && known.before.kind != Kind::Directory {
            let entries = host.children(path).map_err(reason_of)?;
            if entries.iter().any(|entry| !self.journal.paths.contains_key(entry)) {
                return Err("it has files that the undo journal does not know".into());
            }
        }
        Ok(Some(current))
    }

    /// Fails with the run to undo first, if a later run `has_changed` the same thing.
    fn check_newer_runs(&self, has_changed: impl Fn(&Journal) -> bool) -> Result<(), String> {
        match self.newer.iter().find(|(_, other)| has_changed(other)) {
            Some((jid, _)) => Err(format!("run {jid} has changed it since; undo that run first")),
            None => Ok(()),
        }
    }

    /// Describes the way from `current` back to what was at `path`, as file states do.
    fn changes_of(&self, host: &Host, path: &Path, current: &Snapshot) -> Result<Map, String> {
        let known = &self.journal.paths[path];
        let old = &known.before.attributes;
        let new = &current.attributes;
        let name = json!(path.to_string_lossy());

        let mut changes = Map::new();
        match (&known.before.kind, &current.kind) {
            (before, now) if before == now => {}
            (Kind::Absent, _) => return Ok(Map::from_iter([("removed".into(), name)])),
            (Kind::Link(target), _) => {
                changes.insert("target".into(), json!(target.to_string_lossy()));
            }
            (Kind::File(_), Kind::File(_)) => {
                // More people can read a job's result than a private file. A diff that the run has
                // shown says nothing about what was written afterwards.
                let state = &self.journal.states[known.state];
                let is_public =
                    known.shown_content.is_some_and(|shown| current.content() == Some(shown))
                        || (old.mode & new.mode & 0o004 != 0 && can_anyone_reach(host, path));
                let diff = if is_public && !state.info.is_hidden {
                    let present = host.read(path).map_err(reason_of)?.unwrap_or_default();
                    unified_diff(host, &present, &former_content(&self.journal, known)?)
                        .map_err(reason_of)?
                } else {
                    "<show_changes=False>".into()
                };
                changes.insert("diff".into(), diff.into());
            }
            _ => return Ok(Map::from_iter([("newfile".into(), name)])),
        }

        for (key, differs, value) in [
            ("uid", old.uid != new.uid, json!(old.uid)),
            ("gid", old.gid != new.gid, json!(old.gid)),
            ("mode", old.mode != new.mode, json!(format!("{:04o}", old.mode))),
            ("extended attributes", old.extended != new.extended, json!("restored")),
        ] {
            changes.extend((differs && current.exists()).then(|| (key.into(), value)));
        }
        Ok(changes)
    }

    /// Makes the call at `position` for the run `by`, if there is one. Returns the summary and the
    /// changes, or `None` if an earlier undo has made the call.
    ///
    /// A dry run does not ask the function, whose answer may depend on the steps before it.
    fn call(
        &self,
        host: &HostMut,
        position: usize,
        by: Option<JobId>,
    ) -> Result<Option<(String, Map)>, String> {
        let call = &self.journal.calls[&position];
        let Reversal { phase, subject, function, arguments, .. } = &call.reversal;
        if call.made_by.is_some() {
            return Ok(None);
        }
        if *phase == UndoPhase::Restore && !subject.is_empty() {
            self.check_newer_runs(|other| {
                other.calls.values().any(|call| call.reversal.subject == *subject)
            })?;
        }

        if let Some(by) = by {
            make_call(host, &self.journal, call)?;
            sync_configuration(host);
            self.note(Record::Called { position, by });
        }

        let summary = summary_of_call(&self.journal, call);
        let is_shown =
            function.starts_with("cmd.") && !self.journal.states[call.state].info.is_hidden;
        let change = match arguments.get("name").filter(|_| is_shown) {
            Some(command) => ("cmd".into(), command.clone()),
            None => ("undo".into(), summary.clone().into()),
        };
        Ok(Some((summary, Map::from_iter([change]))))
    }
}

/// Returns what is now at `path`, or `None` if it is as before the run. Fails with the reason if no
/// undo can restore it.
pub(super) fn pending_change(
    host: &Host,
    known: &ChangedPath,
    path: &Path,
) -> Result<Option<Snapshot>, String> {
    let current = Snapshot::of_path(host, path, known.before.is_complete())
        .map_err(|error| format!("it cannot be read ({error})"))?;

    // If the run itself has put the link there, an earlier step removes it.
    if current.kind == Kind::BehindLink && known.after.as_ref() != Some(&current) {
        return Err("a link has replaced one of its directories".into());
    }
    if current == known.before || (!current.exists() && !known.before.exists()) {
        return Ok(None);
    }
    if current.kind != known.before.kind
        && matches!(known.before.kind, Kind::File(None) | Kind::Special)
    {
        return Err("it is gone, and the undo journal has only its owner and mode".into());
    }
    Ok(Some(current))
}

/// Returns whether the run of `journal` has taken content from a path, and its `steps` do not put
/// it back there. A file that the run has moved may then be the last copy of that content.
fn loses_content(journal: &Journal, steps: &[Step], is_refused: impl Fn(&Path) -> bool) -> bool {
    let has_moved_foreign_content = journal.paths.values().any(|known| {
        known.has_foreign_content && known.after.as_ref().and_then(Snapshot::content).is_none()
    });

    has_moved_foreign_content
        || steps.iter().any(|step| match &step.action {
            Action::Restore(path) => {
                let known = &journal.paths[path];
                known.before.content().is_some()
                    && (is_refused(path) || former_content(journal, known).is_err())
            }
            Action::Skip { path, .. } => path.is_some(),
            Action::Call(_) => false,
        })
}

/// Returns whether restoring `known`, which is now `current`, replaces content that may exist
/// nowhere else. `is_lossy` is the result of [`loses_content`].
fn may_be_last_copy(
    journal: &Journal,
    known: &ChangedPath,
    current: &Snapshot,
    is_lossy: bool,
) -> bool {
    let is_replaced = current.kind != known.before.kind
        && current.content().is_some_and(|content| content.bytes > 0);
    let is_from_states = !known.has_foreign_content
        && known.after.as_ref().is_some_and(|after| after.kind == current.kind);

    // A state that moves nothing can still leave a backup of a file.
    let is_backup =
        || journal.paths.values().any(|other| other.before.content() == current.content());
    is_replaced
        && (known.is_copy || !is_from_states || (is_lossy && (known.may_be_moved || is_backup())))
}

/// Copies the former content of `path` to `dir`, after its restore has failed for `reason`. An
/// earlier step may have removed the file to which the run had moved it. Returns `reason`, with the
/// place of the copy if there is one.
fn keep_former_content(dir: &Path, journal: &Journal, path: &Path, reason: String) -> String {
    let known = &journal.paths[path];
    let content = known.before.content().and_then(|_| former_content(journal, known).ok());
    match content.and_then(|content| save_copy(dir, path, &content).ok()) {
        Some(copy) => {
            format!("{reason} (its former content is in {} for {KEPT_DAYS} days)", copy.display())
        }
        None => reason,
    }
}

/// Saves `content`, which belongs to `path`, below `dir`. Returns the path of the copy.
fn save_copy(dir: &Path, path: &Path, content: &[u8]) -> std::io::Result<PathBuf> {
    let mut copy = path_of_copy(dir, path);
    while copy.exists() {
        if std::fs::read(&copy).is_ok_and(|saved| saved == content) {
            return Ok(copy);
        }
        copy.as_mut_os_string().push("~");
    }

    create_private_dir(copy.parent().unwrap_or(dir))?;
    SystemDisk.replace(&copy, content)?;
    Ok(copy)
}

/// Returns the place of the first copy of `path` below `dir`.
fn path_of_copy(dir: &Path, path: &Path) -> PathBuf {
    dir.join(path.strip_prefix("/").unwrap_or(path))
}

fn kept_dir(data_dir: &Path, jid: JobId) -> PathBuf {
    data_dir.join(DIR).join(KEPT_DIR).join(jid.to_string())
}

/// Syncs the file system of `/etc`. Programs such as `cp` and `systemctl` do not sync what they
/// write, so call this before recording that their work is done.
pub(crate) fn sync_configuration(host: &Host) {
    if let Ok(etc) = host.resolver().locate(Path::new("/etc"), LastLink::Follow) {
        drop(etc.open(OFlags::DIRECTORY).map(syncfs));
    }
}

/// Replaces `current`, which is at `path`, with what was there before the run.
fn write_back(
    host: &HostMut,
    journal: &Journal,
    path: &Path,
    current: &Snapshot,
) -> Result<(), String> {
    let known = &journal.paths[path];
    let Snapshot { kind, attributes } = &known.before;
    if current.kind == Kind::BehindLink {
        return Err("a link has replaced one of its directories".into());
    }
    let content = former_content(journal, known)?;

    let replace = || {
        // Files and links replace each other atomically.
        match (&current.kind, kind) {
            (Kind::Absent, _) | (Kind::File(_) | Kind::Link(_), Kind::File(_) | Kind::Link(_)) => {}
            (Kind::Directory, _) => {
                host.change_at("remove", path, ResolvedPath::remove_directory)?
            }
            _ => host.change_at("remove", path, ResolvedPath::remove_file)?,
        }
        match kind {
            Kind::Directory => host.change_at("create", path, ResolvedPath::create_directory),
            Kind::Link(target) => host.symlink(path, target),
            Kind::File(_) => host.replace_with_attributes(
                path,
                &mut &content[..],
                attributes.permissions(),
                |_, new| attributes.restore_acl(new),
            ),
            Kind::Absent | Kind::BehindLink | Kind::Special => Ok(()),
        }
    };

    // A privileged program gets a new file, because a user may still have the present one open.
    if current.kind != *kind || known.before.is_privileged() {
        replace().map_err(reason_of)?;
    }

    let finish = |location: &ResolvedPath<'_>| {
        if known.before.exists() {
            known.before.apply_attributes(location)?;
        }

        // A power cut must not bring the change back. Some file systems cannot sync a directory.
        if matches!(kind, Kind::File(_) | Kind::Directory) {
            drop(location.open(OFlags::RDONLY).and_then(|file| file.sync_all()));
        }
        drop(location.sibling(".").open(OFlags::DIRECTORY).and_then(|dir| dir.sync_all()));
        Ok(())
    };
    host.change_attributes_at("set the attributes of", path, finish).map_err(reason_of)
}

/// Returns the content that the file `known` had before the run, or nothing if there is no copy.
fn former_content(journal: &Journal, known: &ChangedPath) -> Result<Vec<u8>, String> {
    match (&known.backup, known.before.content()) {
        (Backup::At(offset), Some(content)) => {
            journal.read_backup(*offset, content).map_err(|error| error.to_string())
        }
        _ => Ok(Vec::new()),
    }
}

/// Calls the function of `call`. Fails with the reason if it does not succeed.
fn make_call(host: &HostMut, journal: &Journal, call: &RecordedCall) -> Result<(), String> {
    let Reversal { kind, function, arguments, .. } = &call.reversal;
    let test = false;
    let report = match kind {
        CallKind::State => find_state(function).map(|state| state.run(host, arguments, test)),
        CallKind::Watch => {
            find_state(function).and_then(|state| state.run_watch(host, arguments, test))
        }
        CallKind::Function => {
            let keywords = arguments.clone();
            let call = Invocation { function: function.clone(), arguments: Vec::new(), keywords };
            Some(match saltern_modules::call(host, &call) {
                Ok(returned) if returned.retcode == 0 && returned.value != false => return Ok(()),
                Ok(returned) => StateResult::failure(returned.value.to_string()),
                Err(error) => StateResult::failure(error.to_string()),
            })
        }
    };

    let report = report.ok_or_else(|| format!("this version of the minion lacks {function}"))?;
    if !report.is_failure() {
        return Ok(());
    }
    if journal.states[call.state].info.is_hidden {
        return Err(format!("{function} has failed"));
    }
    let details = match (report.changes.get("retcode"), report.changes["stderr"].as_str()) {
        (Some(code), Some(stderr)) => format!("exit code {code} {stderr}"),
        _ => report.comment,
    };
    Err(format!("{function} has failed ({})", details.trim().replace('\n', " ")))
}

fn is_mount_point(host: &Host, path: &Path) -> bool {
    let device = |path: &Path| Some(host.metadata(path).ok()??.dev());
    path.parent().is_some_and(|parent| device(parent) != device(path))
}

/// Returns whether every user may enter all directories above `path`.
fn can_anyone_reach(host: &Host, path: &Path) -> bool {
    let mut parents = path.ancestors().skip(1).filter(|dir| *dir != Path::new("/"));
    parents.all(|dir| host.metadata(dir).ok().flatten().is_some_and(|dir| dir.mode() & 0o001 != 0))
}

fn summary_of_path(known: &ChangedPath, path: &Path) -> String {
    let verb = if known.before.exists() { "restored" } else { "removed" };
    format!("{verb} {}", path.display())
}

/// Returns the words for `call`. A command has no subject, and is named by its state.
fn summary_of_call(journal: &Journal, call: &RecordedCall) -> String {
    let Reversal { subject, summary, .. } = &call.reversal;
    if subject.is_empty() {
        format!("{summary} {}", journal.states[call.state].info)
    } else {
        summary.clone()
    }
}

/// Names the change of `step`, which stays because of `reason`.
fn not_undone(journal: &Journal, step: &Step, reason: &str) -> String {
    format!("{}, because {reason}", journal.subject_of(step))
}

fn not_copied(error: std::io::Error) -> String {
    format!("its present content could not be copied ({error})")
}

fn reason_of(error: FunctionError) -> String {
    format!("of an error ({error})")
}
