//! `git push`. Git checks and stores the pack; whether a branch moves is decided here and in apply.

use super::protocol::{Commands, Update};
use super::{BASE_BRANCHES, require_any_right};
use crate::publish::{Change, Pusher, Sources, blocking, git, invalid, overtaken};
use crate::spool::{Room, read_part};
use saltern_repository::layer::{self, Import};
use saltern_repository::{ForeignPack, Repository, RepositoryError, read_commit};
use saltern_wire::api::files::Pushed;
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::environment::{Source, SourceKind};
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use std::fs::File;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The commands of a push stand within so many bytes.
const COMMANDS_BYTES_MAX: u64 = 256 * 1024;

/// Takes a push, and gives the answer for git. Each branch moves or is refused by itself.
pub async fn receive_pack(
    sources: &Sources,
    pusher: &Pusher,
    tree: TreeKind,
    mut body: impl AsyncRead + Unpin,
) -> Result<Vec<u8>, ApiError> {
    require_any_right(sources, pusher, tree).await?;
    let head = read_part(&mut body, COMMANDS_BYTES_MAX).await?;
    let (commands, rest) =
        Commands::parse(&head).ok_or_else(|| invalid("this is no push of at most 256 refs"))?;
    if commands.updates.is_empty() {
        // Git tries its credentials this way before it sends a large pack.
        return Ok(Vec::new());
    }

    let outcomes = Push { sources, pusher, tree }.run(&commands, rest.chain(body)).await;
    let outcomes = outcomes.unwrap_or_else(|failure| vec![Err(failure); commands.updates.len()]);
    Ok(commands.report(&outcomes.into_iter().map(in_words).collect::<Vec<_>>()))
}

fn in_words(outcome: Result<Pushed, ApiError>) -> Result<String, String> {
    match outcome {
        Ok(pushed) => Ok(pushed
            .warnings
            .iter()
            .map(|text| format!("warning: {text}\n"))
            .chain([pushed.to_string()])
            .collect()),
        Err(failure) if failure.code == ApiErrorCode::Unknown => {
            Err("the outcome is unknown: push again, to any master".into())
        }
        Err(failure) => Err(failure.message),
    }
}

struct Push<'a> {
    sources: &'a Sources,
    pusher: &'a Pusher,
    tree: TreeKind,
}

/// A pushed commit as a layer.
struct Imported {
    layer: ObjectId,
    subject: String,
    notes: Vec<String>,
    stored_bytes: u64,
    is_fast_forward: bool,
}

impl Push<'_> {
    async fn run(
        &self,
        commands: &Commands,
        pack: impl AsyncRead + Unpin,
    ) -> Result<Vec<Result<Pushed, ApiError>>, ApiError> {
        let Self { sources, pusher, tree } = *self;
        let _turn = sources.turn_to_push(pusher).await?;
        let pack = Room::of(sources, tree, Some(&pusher.actor)).await?.spool(pack).await?;
        let _writing = sources.files.writing(tree).await;

        // The client may have taken long, so the room is measured again.
        let room = Room::of(sources, tree, Some(&pusher.actor)).await?;
        let may_push = |(_, environment): (&str, Environment)| {
            pusher.grant.may_push("", tree, &environment, false).is_ok()
        };
        let needs_pack = |update: &Update| {
            update.new.is_some() && environment_of(&update.reference).is_ok_and(may_push)
        };
        if commands.updates.iter().any(needs_pack)
            && let Err(mut failure) = self.store(pack, &room).await
        {
            if commands.is_shallow {
                failure.message +=
                    "\nthis clone is shallow: run `git fetch --unshallow`, then push again";
            }
            return Err(failure);
        }

        let mut outcomes = Vec::new();
        for update in &commands.updates {
            outcomes.push(self.update(update, &room).await);
        }

        Ok(outcomes)
    }

    async fn store(&self, pack: File, room: &Room<'_>) -> Result<(), ApiError> {
        let pack = blocking(move || ForeignPack::measure(pack)).await?;
        room.reserve(pack.stored_bytes_max())?;
        self.sources.with(self.tree, move |repository| git(repository)?.receive(pack)).await
    }

    async fn update(&self, update: &Update, room: &Room<'_>) -> Result<Pushed, ApiError> {
        let Self { sources, pusher, tree } = *self;
        let (branch, environment) = environment_of(&update.reference)?;
        sources.permit(pusher, tree, &environment, false).await?;
        let kind = SourceKind::Push;
        let seen = self.replaced(branch, &environment, update).await?;
        let old = seen.first().and_then(|source| source.commit);

        let mut change = Change {
            tree,
            environment,
            kind,
            seen,
            sources: Vec::new(),
            subject: format!("deleted the branch {branch}"),
            forced: true,
            actor: Some(pusher.actor.clone()),
            notes: Vec::new(),
        };

        if let Some(new) = update.new {
            // The size of a layer is known only once it is stored, so the layers of earlier
            // branches are judged here.
            room.reserve(0)?;
            let Imported { layer, subject, notes, stored_bytes, is_fast_forward } = sources
                .walk(tree, Some(&pusher.actor), move |repository| import(repository, old, new))
                .await?;
            room.record(stored_bytes);
            let rank = sources.config.rank(tree, kind, 0);
            let source =
                Source { kind, name: branch.into(), rank, layer, commit: Some(new), master: None };
            let forced = !is_fast_forward || self.disables_top_file(&change.environment);
            change = Change { sources: vec![source], subject, notes, forced, ..change };
        }

        sources.permit(pusher, tree, &change.environment, change.forced).await?;
        sources.publish(change).await
    }

    /// Whether this is the first push to a pillar that came from configured sources alone. Its own
    /// top file then counts no more.
    fn disables_top_file(&self, environment: &Environment) -> bool {
        let is_configured = |source: &Source| source.kind.is_configured();
        let current = self.sources.current(self.tree, environment);
        self.tree == TreeKind::Pillar
            && current.is_some_and(|current| current.sources.iter().all(is_configured))
    }

    /// The source that `update` replaces, if the branch stands where the client believes.
    async fn replaced(
        &self,
        branch: &str,
        environment: &Environment,
        update: &Update,
    ) -> Result<Vec<Source>, ApiError> {
        let Self { sources, tree, .. } = *self;
        sources.confirm().await?;
        let seen = sources.of_kind(tree, environment, SourceKind::Push);
        if let Some(Source { name, .. }) = seen.iter().find(|source| source.name != branch) {
            return Err(invalid(format!(
                "{tree}/{environment} follows the branch {name}: push {branch}:{name}"
            )));
        }

        let stands = seen.first().and_then(|source| source.commit);
        if stands != update.old && stands != update.new && !sources.is_lost(tree, environment).await
        {
            let current = sources.current(tree, environment);
            if let Some(current) = current.as_ref().filter(|_| update.old.is_none()) {
                // The branch was not advertised if this master lacks it.
                sources.files.require(tree, current.commit).await?;
            }
            return Err(overtaken(tree, environment, current.as_ref()));
        }

        Ok(seen)
    }
}

fn import(
    repository: &Arc<dyn Repository>,
    old: Option<ObjectId>,
    new: ObjectId,
) -> Result<Imported, RepositoryError> {
    if !repository.missing(&[new])?.is_empty() {
        return Err(RepositoryError::Refused(format!(
            "the push lacks the commit {new}: push again"
        )));
    }

    let subject = read_commit(&**repository, new)?.subject;
    let is_fast_forward = match old {
        Some(old) => {
            repository.missing(&[old])?.is_empty() && git(repository)?.is_ancestor(old, new)?
        }
        None => true,
    };

    let layer::Imported { layer, notes, stored_bytes } =
        layer::from_commit(repository, new, Import { keeps_history: true, ..Import::default() })?;
    Ok(Imported { layer, subject, notes, stored_bytes, is_fast_forward })
}

fn environment_of(reference: &str) -> Result<(&str, Environment), ApiError> {
    let is_git_name = |name: &&str| {
        !name.contains("..") && !name.ends_with('.') && !name.ends_with(".lock") && *name != "HEAD"
    };
    let branch = reference.strip_prefix("refs/heads/").filter(is_git_name);
    let branch = branch
        .ok_or_else(|| invalid(format!("{reference} is no branch: masters keep only branches")))?;
    Ok((
        branch,
        Environment::new(if BASE_BRANCHES.contains(&branch) { "base" } else { branch })
            .map_err(invalid)?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_branch_is_the_environment_of_its_name_except_for_main_and_master() {
        for (branch, expected) in [("main", "base"), ("master", "base"), ("dev", "dev")] {
            let (_, environment) = environment_of(&format!("refs/heads/{branch}")).unwrap();

            assert_eq!(environment.as_str(), expected);
        }
    }

    #[test]
    fn only_branches_that_git_and_salt_can_both_name_may_be_pushed() {
        let refused = [
            "refs/tags/v1",
            "refs/heads/feature/x",
            "refs/heads/a..b",
            "refs/heads/dev.",
            "refs/heads/dev.lock",
            "refs/heads/HEAD",
            "main",
        ];

        for reference in refused {
            assert!(environment_of(reference).is_err(), "{reference}");
        }
    }
}
