//! The network and the essential files of a host before a guarded run. They repair what a command
//! or a package's script has done, of which the journal knows nothing.
//!
//! A baseline exists only until its run has a verdict.

use super::log::{Record, StateInfo};
use super::network::{SavedNetwork, managers};
use super::perform::{AutomaticUndo, pending_change};
use super::snapshot::{Kind, Snapshot};
use super::steps::Action;
use super::writer::{SaveError, Writer};
use super::{DIR, StepOutcome, read_json, write_json};
use saltern_modules::paths::LastLink;
use saltern_modules::undo::Extent;
use saltern_modules::{Host, HostMut};
use saltern_wire::JobId;
use std::io;
use std::path::{Path, PathBuf};

/// The name of the file with the [`SavedNetwork`].
const NETWORK_FILE: &str = "network";

/// The files and directories with which a host resolves names, and from which it loads its firewall
/// at the next boot. Those of the [`managers`] are saved too.
const NETWORK_FILES: &[&str] = &[
    "/etc/hosts",
    "/etc/nsswitch.conf",
    "/etc/resolv.conf",
    "/etc/iptables",
    "/etc/nftables.conf",
    "/etc/sysconfig/ip6tables",
    "/etc/sysconfig/iptables",
    "/etc/sysconfig/nftables.conf",
];

/// The index of the only state in the journal of the essential files.
const STATE: usize = 0;

/// Saves the network of `host`, the files that configure it, and the `minion_files`. Leaves out
/// every file and directory that is, holds or lies in one of the `private` paths.
///
/// Fails if the data directory cannot be written.
pub(crate) fn save(
    host: &Host,
    data_dir: &Path,
    minion_files: Vec<PathBuf>,
    private: &[PathBuf],
) -> io::Result<()> {
    discard(data_dir);
    let mut writer = Writer::new(&dir(data_dir));
    writer.add(Record::State(StateInfo::default()));

    let private = Vec::from_iter(private.iter().map(|path| host.resolve(path)));
    let is_private = |path: &Path| {
        private.iter().any(|other| other.starts_with(path) || path.starts_with(other))
    };
    let minion_files = minion_files.iter().filter_map(|path| path.strip_prefix(host.root()).ok());
    let network_files = NETWORK_FILES.iter().copied().chain(managers::paths()).map(PathBuf::from);
    for path in network_files.chain(minion_files.map(Path::to_owned)) {
        for last in [LastLink::Keep, LastLink::Follow] {
            if let Ok(location) = host.resolver().locate(&Path::new("/").join(&path), last)
                && !is_private(location.path())
                && let Err(SaveError::Journal(error)) = writer.save(STATE, &location, Extent::Tree)
            {
                return Err(error);
            }
        }
    }
    writer.sync()?;

    write_json(&dir(data_dir), NETWORK_FILE, &SavedNetwork::read(host))
}

/// Restores those essential files that have changed since the run `jid` began, and reloads the
/// programs that manage the network from them.
pub(crate) fn restore_files(host: &HostMut, data_dir: &Path, jid: JobId) -> Vec<StepOutcome> {
    let mut writer = match Writer::open(&dir(data_dir)) {
        Ok(writer) => writer,
        Err(error) => {
            return vec![Err(format!("the essential files, because of an error ({error})"))];
        }
    };

    // A new file in one of the directories can do as much harm as a changed one.
    let mut pending = Vec::from_iter(writer.journal().paths.keys().cloned());
    while let Some(path) = pending.pop() {
        let with_content = false;
        if !Snapshot::of_path(host, &path, with_content)
            .is_ok_and(|now| now.kind == Kind::Directory)
        {
            continue;
        }
        for entry in host.children(&path).unwrap_or_default() {
            if !writer.journal().paths.contains_key(&entry) {
                writer.add_absent(STATE, entry.clone());
                pending.push(entry);
            }
        }
    }

    let journal = writer.journal();
    let mut undo = AutomaticUndo::new(host, data_dir, jid);
    let mut outcomes = Vec::new();
    for step in journal.steps() {
        if let Action::Restore(path) = &step.action
            && pending_change(host, &journal.paths[path], path) != Ok(None)
        {
            let outcome = undo.restore(journal, path);
            outcomes
                .push(outcome.map_err(|reason| format!("{}, because {reason}", path.display())));
        }
    }

    outcomes.extend(saved_network(data_dir).unwrap_or_default().reload_managers(host));
    outcomes
}

/// Restores the firewall, the addresses and the routes.
pub(crate) fn restore_network(host: &HostMut, data_dir: &Path) -> Vec<StepOutcome> {
    match saved_network(data_dir) {
        Some(saved) => saved.restore(host),
        None => vec![Err("the network, because its saved settings cannot be read".into())],
    }
}

/// Deletes the baseline, if there is one.
pub(crate) fn discard(data_dir: &Path) {
    drop(std::fs::remove_dir_all(dir(data_dir)));
}

fn saved_network(data_dir: &Path) -> Option<SavedNetwork> {
    read_json(&dir(data_dir).join(NETWORK_FILE))
}

fn dir(data_dir: &Path) -> PathBuf {
    data_dir.join(DIR).join("baseline")
}
