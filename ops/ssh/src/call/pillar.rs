//! Renders the pillar of one host in a `saltern-minion` process on the caller's machine.
//!
//! Templates have the restrictions that they have on a master.
//!
//! **Invariants.** The id comes from the roster, and the roster's grains win over those that the
//! host claims. The host gets only an environment that the operator has chosen for it.

use super::git::TreeRemotes;
use crate::roster::Host;
use saltern_repository::remote::pillar_sources;
use saltern_system::stdio::print_warning;
use saltern_tunnel::call::{ANSWER_BYTES_MAX, PillarQuestion};
use saltern_tunnel::pillar::{PillarResult, PillarTask};
use saltern_wire::ext_pillar::{PillarRepository, PillarSources};
use saltern_wire::function::Invocation;
use saltern_wire::migration::Roots;
use saltern_wire::pillar::{LABELS_GRAIN, Pillar};
use saltern_wire::value::check_depth;
use saltern_wire::{Map, Value, decode, encode};
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::sync::OnceCell;

/// The maximum time for one rendering. It allows for a busy machine and for slow commands.
const RENDER_TIMEOUT: Duration = Duration::from_secs(120);

/// The directories of the pillar tree, and the rules for rendering them.
pub(super) struct PillarTree {
    /// The program that renders.
    pub minion: PathBuf,
    pub roots: Roots,
    pub link_targets: Vec<PathBuf>,
    /// The options for rendering, and the node groups.
    pub options: Map,
    pub has_host_access: bool,
    pub gpg_keydir: Option<PathBuf>,
    pub remotes: Arc<TreeRemotes>,
    pub sources: PillarSources,
    /// The error with which every rendering fails, or `None` if the pillar can be rendered.
    pub refusal: Option<String>,
    /// The warnings to print before the first rendering.
    pub warnings: Vec<String>,
    /// The checkouts of `remotes`. The first rendering makes them for all hosts.
    pub repositories: OnceCell<Result<Vec<PillarRepository>, String>>,
}

impl PillarTree {
    /// Returns the task that answers the `question` that `host` has asked during `call`.
    ///
    /// Fails with a message that the host may read if the question is not allowed.
    pub(super) fn task(
        &self,
        host: &Host,
        call: &Invocation,
        question: PillarQuestion,
    ) -> Result<PillarTask, String> {
        check_depth(question.grains.values()).map_err(|error| error.to_string())?;

        // The roster's options are the operator's, so templates may rely on them.
        let mut options = self.options.clone();
        options.extend(host.minion_opts.clone());
        if let Some(environment) = requested_environment(&options, call, &question)? {
            options.insert("pillarenv".into(), environment.into());
        }

        // In a cluster, a minion cannot forge its labels. A pillar tree may rely on that.
        let mut grains = question.grains;
        grains.shift_remove(LABELS_GRAIN);
        grains.extend(host.configured_grains());

        let saltenv = call.keywords.get("saltenv").or_else(|| options.get("saltenv"));
        let saltenv = saltenv.and_then(environment_name);
        Ok(PillarTask {
            id: host.id.clone(),
            grains,
            options,
            roots: self.roots.clone(),
            link_targets: self.link_targets.clone(),
            has_host_access: self.has_host_access,
            gpg_keydir: self.gpg_keydir.clone(),
            sources: PillarSources { saltenv, ..self.sources.clone() },
            vault: question.vault,
        })
    }

    /// Performs `task`, and returns the encoded [`Pillar`] or the entry from Vault.
    ///
    /// Fails with a message that only the operator may read.
    pub(super) async fn render(&self, task: &PillarTask) -> Result<Vec<u8>, String> {
        let mut task = task.clone();
        task.sources.repositories =
            self.repositories.get_or_init(|| self.prepare()).await.clone()?;

        let PillarSources { repositories, external, tops, .. } = &task.sources;
        let is_missing = |dir: &PathBuf| matches!(dir.try_exists(), Ok(false));
        let has_no_source = self.roots.values().flatten().all(is_missing)
            && repositories.is_empty()
            && external.is_empty()
            && tops.is_empty();
        if has_no_source && task.vault.is_none() && !task.options.contains_key("pillarenv") {
            return Ok(encode(&Pillar { data: Map::new().into(), ..Pillar::default() }));
        }

        let finished = tokio::time::timeout(RENDER_TIMEOUT, self.run_minion(&task)).await;
        match finished.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(PillarResult::Rendered(pillar)) => Ok(pillar),
            Ok(PillarResult::Failed(reason)) => Err(reason),
            Err(error) => Err(format!(
                "{} did not render the pillar: {error}; check that it runs, and look for endless \
                 loops in the pillar's templates",
                self.minion.display()
            )),
        }
    }

    /// Prints the warnings, and checks out the remotes.
    ///
    /// Fails with the `refusal`, or if a remote has no checkout.
    async fn prepare(&self) -> Result<Vec<PillarRepository>, String> {
        if let Some(reason) = &self.refusal {
            return Err(reason.clone());
        }
        for warning in &self.warnings {
            print_warning(warning);
        }

        let remotes = Arc::clone(&self.remotes);
        let checkouts = tokio::task::spawn_blocking(move || remotes.check_out()).await;
        let checkouts = checkouts.map_err(|error| error.to_string())?;
        let checkouts = checkouts.map_err(|error| error.to_string())?;

        // The first source stands for `pillar_roots`.
        let remotes = &self.remotes.remotes;
        let sources = pillar_sources(&Roots::new(), remotes, &checkouts).into_iter().skip(1);
        let mut repositories = Vec::new();
        for ((remote, checkout), source) in remotes.iter().zip(checkouts).zip(sources) {
            let failed = checkout.failed.into_iter().map(|(name, error)| (name, error.cause));
            let url = remote.url.clone();
            repositories.push(PillarRepository { url, source, failed: failed.collect() });
        }
        Ok(repositories)
    }

    /// Runs the program on `task`. Dropping the future kills the process.
    async fn run_minion(&self, task: &PillarTask) -> io::Result<PillarResult> {
        let mut command = Command::new(&self.minion);
        command.arg("render-pillar").kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn()?;

        // The program reads its whole task before it writes anything.
        if let Some(mut input) = child.stdin.take() {
            input.write_all(&encode(task)).await?;
        }
        let mut bytes = Vec::new();
        if let Some(output) = child.stdout.take() {
            output.take(ANSWER_BYTES_MAX as u64).read_to_end(&mut bytes).await?;
        }

        let status = child.wait().await?;
        if !status.success() {
            return Err(io::Error::other(status.to_string()));
        }
        decode(&bytes).map_err(io::Error::other)
    }
}

/// Returns the environment in which to render the answer to `question`, or `None` for all
/// environments. A host that names none gets one that the operator has chosen, if there is any.
///
/// Fails if the question names an environment that neither `options` nor the arguments of `call`
/// name.
fn requested_environment(
    options: &Map,
    call: &Invocation,
    question: &PillarQuestion,
) -> Result<Option<String>, String> {
    let follows_saltenv = options.get("pillarenv_from_saltenv") == Some(&true.into());
    let mut choices = vec![options.get("pillarenv"), call.keywords.get("pillarenv")];
    if follows_saltenv {
        choices.extend([call.keywords.get("saltenv"), options.get("saltenv")]);
    }
    let mut chosen = choices.into_iter().flatten().filter_map(environment_name);

    let saltenv = question.saltenv.as_ref().filter(|_| follows_saltenv);
    let Some(requested) = question.environment.as_ref().or(saltenv) else {
        return Ok(chosen.next());
    };
    if chosen.any(|name| name == requested.as_str()) {
        return Ok(Some(requested.to_string()));
    }

    Err(format!(
        "the host may not choose the pillar environment '{requested}'; pass pillarenv={requested} \
         to the function, or set it in the roster's minion_opts"
    ))
}

/// Returns the environment that the `value` of an option names, or `None` if it is null or empty.
fn environment_name(value: &Value) -> Option<String> {
    // An environment such as `2024` arrives as a number from the command line.
    let name = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    (!value.is_null() && !name.is_empty()).then_some(name)
}
