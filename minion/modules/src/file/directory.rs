//! `file.directory`: a directory, the owners and modes of what is in it, and nothing in it that no
//! state asked for.

use super::{Ownership, absolute, clean, ensure_parent, ownership, paths, recurse};
use crate::{
    Args, ArgumentError, Found, FunctionError, Host, HostMut, Looked, StateResult, python,
};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const RECURSE_WORDS: [&str; 6] = ["user", "group", "mode", "ignore_files", "ignore_dirs", "silent"];

/// What the directory and its content should be like.
struct Wanted {
    own: Ownership,
    /// `None` where `recurse` leaves them out.
    files: Option<Ownership>,
    dirs: Option<Ownership>,
    is_silent: bool,
}

/// One path whose owner or mode differs.
struct Mend {
    path: PathBuf,
    /// Where its link leads, if that is followed.
    behind: Option<PathBuf>,
    ownership: Ownership,
    changes: Map,
}

impl Wanted {
    fn read(args: &Args) -> Result<Self, ArgumentError> {
        let own = Ownership::read(args)?
            .with_mode(ownership::mode(args, "dir_mode")?.or(ownership::mode(args, "mode")?));

        let words = args.filled("recurse").map_or(Ok(Vec::new()), |_| args.texts("recurse"))?;
        if let Some(word) = words.iter().find(|word| !RECURSE_WORDS.contains(&word.as_str())) {
            return Err(ArgumentError(format!(
                "recurse does not know {word:?}: list some of {}",
                RECURSE_WORDS.join(", ")
            )));
        }

        let has = |word: &str| words.iter().any(|it| it == word);
        let below = |ignore: &str, mode: Option<u32>| {
            (!words.is_empty() && !has(ignore)).then(|| Ownership {
                user: own.user.clone().filter(|_| has("user")),
                group: own.group.clone().filter(|_| has("group")),
                mode: mode.filter(|_| has("mode")),
            })
        };

        let files = below("ignore_files", ownership::mode(args, "file_mode")?.or(own.mode));
        Ok(Self { files, dirs: below("ignore_dirs", own.mode), is_silent: has("silent"), own })
    }

    fn mends(&self, host: &Host, args: &Args, dir: &Path) -> Result<Vec<Mend>, FunctionError> {
        let depth = args.integer::<usize>("max_depth")?.unwrap_or(usize::MAX);
        let mut all =
            host.walk(dir, if self.files.is_some() || self.dirs.is_some() { depth } else { 0 })?;
        if !args.flag("children_only", false)? {
            all.extend(host.symlink_metadata(dir)?.map(|found| (dir.to_owned(), found)));
        }

        let follows = args.flag("follow_symlinks", false)?;
        let mut mends = Vec::new();
        for (path, found) in all {
            let is_dir = found.is_dir() || found.is_symlink() && host.is_dir(&path);
            let ownership = match is_dir {
                true if path == dir => Some(&self.own),
                true => self.dirs.as_ref(),
                false => self.files.as_ref(),
            };
            let behind = (follows && found.is_symlink()).then(|| host.follow(&path)).transpose()?;

            let found = if behind.is_some() { host.metadata(&path)? } else { Some(found) };
            let Some((ownership, found)) = ownership.zip(found) else { continue };
            let mut ownership = ownership.clone();
            if path == dir && found.is_symlink() {
                // Given to a user who does not own its target, the link would be refused from then
                // on.
                let target_owner = host.metadata(dir)?.map(|target| target.uid());
                ownership.user.take_if(|user| host.uid(user) != target_owner);
            }

            let changes = ownership.changes(host, &found);
            if !changes.is_empty() {
                mends.push(Mend { path, behind, ownership, changes });
            }
        }

        Ok(mends)
    }
}

pub(super) fn look(host: &Host, args: &Args) -> Looked {
    args.at_most_one(&["max_depth", "clean"])?;
    let name = absolute(host, args, "name")?;
    let wanted = Wanted::read(args)?;
    let link_will_do = args.flag("allow_symlink", true)? && !args.flag("force", false)?;
    if !host.is_dir(&name) || !link_will_do && host.link(&name).is_some() {
        return create(host, args.clone(), name, wanted.own);
    }

    let dir = PathBuf::from(&name);
    host.follow(&dir)?;
    let mends = wanted.mends(host, args, &dir)?;
    let mut strays = Vec::new();
    if args.flag("clean", false)? {
        strays = clean::strays(host, args, &dir, recurse::required(host, args, &dir)?)?;
    }

    let mut changes: Map = mends
        .iter()
        .map(|mend| (mend.path.display().to_string(), mend.changes.clone().into()))
        .collect();
    changes.extend(
        strays
            .iter()
            .map(|path| (path.display().to_string(), json!({"removed": "Removed due to clean"}))),
    );
    if changes.is_empty() {
        return Found::as_wanted(format!("The directory {name} is in the correct state"));
    }

    let mut changes =
        if wanted.is_silent { json!({"recursion": "Changes silenced"}) } else { changes.into() };
    Found::differs(foretold(changes.clone()), move |host| {
        mend(host, &dir, &mends)?;
        if strays.is_empty() {
            return Ok(StateResult::new(format!("Directory {name} updated"), changes));
        }
        strays.iter().try_for_each(|path| host.remove_below(&dir, path))?;
        changes["removed"] = strays.iter().map(|path| path.to_string_lossy()).collect();
        Ok(StateResult::new(format!("Files cleaned from directory {name}"), changes))
    })
}

fn mend(host: &HostMut, dir: &Path, mends: &[Mend]) -> Result<(), FunctionError> {
    let permissions: Vec<_> =
        mends.iter().map(|mend| mend.ownership.permissions(host)).collect::<Result<_, _>>()?;
    mends.iter().zip(permissions).try_for_each(|(mend, permissions)| match &mend.behind {
        Some(behind) => host.set_permissions(behind, permissions),
        None => host.set_permissions_below(dir, &mend.path, permissions),
    })
}

fn create(host: &Host, args: Args, name: String, own: Ownership) -> Looked {
    let mut changes = json!({&name: {"directory": "new"}});
    let mut backup = None;
    let in_the_way =
        host.symlink_metadata(&name)?.map(|_| if host.is_file(&name) { "File" } else { "Symlink" });
    if let Some(kind) = in_the_way {
        backup = paths::backup_place(host, &args, &name)?;
        match &backup {
            Some(backup) => changes["backup"] = backup.to_string_lossy().into(),
            None if args.flag("force", false)? => {
                changes["forced"] = format!("{kind} was forcibly replaced").into()
            }
            None => {
                return Err(FunctionError::Failed(format!(
                    "Specified location {name} exists and is a {}: set force or backupname",
                    kind.to_lowercase()
                )));
            }
        }
    }

    Found::differs(foretold(changes.clone()), move |host| {
        let path = Path::new(&name);
        let permissions = own.permissions(host)?;

        match backup {
            Some(backup) => paths::move_over(host, &args, path, &backup)?,
            None if in_the_way.is_some() => host.remove(path)?,
            None => ensure_parent(
                host,
                &args,
                path,
                &own,
                &format!("No directory to create {name} in"),
            )?,
        }

        host.create_dirs_with(path, permissions)?;
        Ok(StateResult::new("", changes))
    })
}

fn foretold(changes: Value) -> StateResult {
    let mut comment = String::from("The following files will be changed:\n");
    for (path, changes) in changes.as_object().into_iter().flatten() {
        let changes = changes.as_object().into_iter().flatten();
        comment.extend(
            changes.map(|(key, value)| format!("{path}: {key} - {}\n", python::text(value))),
        );
    }
    StateResult::new(comment, changes)
}
