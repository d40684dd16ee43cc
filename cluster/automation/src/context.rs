//! The parts of a master that automations work with.

use crate::returners::Returners;
use crate::runners::{CallSource, MapFileCall, Runners, plan_call};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_consensus::pki::keyring::Keyring;
use saltern_consensus::pki::secrets::DataKeys;
use saltern_consensus::replica::Replica;
use saltern_delivery::presence::Presence;
use saltern_delivery::submit::Jobs;
use saltern_fileserver::EditsWaiter;
use saltern_model::automation::Definition;
use saltern_model::automation::runner::{RunnerAction, RunnerWork};
use saltern_model::event::Event;
use saltern_model::sealed_call::seal_runner_call;
use saltern_render::orchestrations::{CompileRequest, Compiled, Rendered};
use saltern_render::reactions::Reactions;
use saltern_store::{StoreError, Tables};
use saltern_wire::crypto::PublicKey;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, ObjectId};
use saltern_wire::io::{Entropy, Io};
use saltern_wire::reaction::RenderedFile;
use saltern_wire::runner::RunnerCall;
use saltern_wire::runner::catalog::Work;
use saltern_wire::sensitive::{self, SensitiveError};
use saltern_wire::{Map, Value};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The services that automations need from their master.
pub struct Context {
    /// The replicated state.
    pub replica: Arc<dyn Replica>,
    /// The clock and the entropy source.
    pub io: Io,
    /// The service that resolves targets and signs jobs.
    pub jobs: Arc<Jobs>,
    /// The renderer of reaction files, conditions and orchestrations.
    pub reactions: Arc<dyn Renderer>,
    /// The record of which minions are connected.
    pub presence: Presence,
    /// The runner and wheel functions.
    pub runners: Runners,
    /// The means to open the destinations of returners.
    pub returners: Returners,
    /// The encryption of the compiled states of orchestrations.
    pub sealing: Arc<dyn Sealing>,
}

impl Context {
    /// Returns this master's tables.
    pub(crate) fn tables(&self) -> &Tables {
        self.replica.tables()
    }

    /// Returns the action that makes `call`, with a new id and with its sensitive arguments sealed.
    ///
    /// Fails like [`Self::plan_runner`], and if an argument cannot be sealed.
    pub(crate) async fn runner_action(
        &self,
        mut call: RunnerCall,
        source: CallSource<'_>,
    ) -> Result<RunnerAction, ApiError> {
        let jid = self.jobs.new_jid();
        let grant = source.grant;
        let work = self.plan_runner(&call, source).await?;

        seal_runner_call(&mut call, grant, self.jobs.keys())?;
        Ok(RunnerAction { jid, call, work })
    }

    /// Opens the sealed values among the arguments of a stored call. The inner error says why no
    /// master can.
    ///
    /// Fails if this master has no key at the moment.
    pub(crate) fn open_arguments(
        &self,
        arguments: &mut [Value],
        keywords: &mut Map,
    ) -> Result<Result<(), String>, Blocked> {
        match sensitive::open(arguments, keywords, self.jobs.keys()) {
            Err(SensitiveError::NoKey(cause)) => Err(Blocked(cause)),
            opened => Ok(opened.map_err(|error| error.to_string())),
        }
    }

    /// Returns the change that `call` makes to the replicated state. It waits only to render a map
    /// file, to match a target, and for the edits that an orchestration must see.
    ///
    /// Fails if the function is refused or its arguments are wrong. It fails with `Busy` if this
    /// master cannot render the map at the moment.
    async fn plan_runner(
        &self,
        call: &RunnerCall,
        source: CallSource<'_>,
    ) -> Result<RunnerWork, ApiError> {
        let Some(map) = MapFileCall::parse(call)? else {
            let mut work = plan_call(self.tables(), call, source.pinned_key.as_ref())?;
            if let RunnerWork::ClearMine { minions, .. } = &mut work {
                *minions = self.runners.minions_to_clear(&self.jobs, call, &source).await?;
            }
            if let RunnerWork::Keys { keys, .. } = &mut work
                && Work::of(call) == Some(Work::DeleteDown)
            {
                *keys = self.runners.keys_of_down(call, &source).await?;
            }

            // A step of an orchestration keeps the revisions of that orchestration.
            if source.revisions.is_some() {
                return Ok(work);
            }
            return Ok(self.with_latest_edits(work, source.waiter).await);
        };

        let revisions = match source.revisions {
            Some(revisions) => revisions.clone(),
            None => self.latest_revisions(source.waiter).await,
        };
        let request = map.render_request(&source.name, source.grant, revisions)?;
        let request = CompileRequest { by_automation: source.by_automation, ..request };
        map.plan(self.reactions.show_orchestration(request).await?)
    }

    /// Returns the current revisions, once the edits in watched directories are published.
    pub(crate) async fn latest_revisions(&self, waiter: EditsWaiter) -> Revisions {
        let unchecked = self.jobs.wait_for_edits(waiter).await;
        let mut revisions = self.tables().revisions();
        revisions.stale.extend(unchecked);
        revisions
    }

    /// Returns `work` at the [latest revisions](Self::latest_revisions), if it starts an
    /// orchestration.
    pub(crate) async fn with_latest_edits(
        &self,
        mut work: RunnerWork,
        waiter: EditsWaiter,
    ) -> RunnerWork {
        if let RunnerWork::Orchestrate(start) = &mut work {
            start.revisions = self.latest_revisions(waiter).await;
        }
        work
    }

    /// Returns whether this master is the leader, in contact with a majority and up to date. This
    /// only avoids wasted work: the version of a row decides whether a step counts.
    pub(crate) fn is_leader(&self) -> bool {
        let quorum = self.replica.quorum();
        quorum.fresh && quorum.leader == Some(self.replica.id())
    }
}

/// The reason why an automation cannot continue at the moment. The driver tries again later, and no
/// event is lost meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Blocked(pub String);

impl From<StoreError> for Blocked {
    fn from(error: StoreError) -> Self {
        Self(error.to_string())
    }
}

impl From<Blocked> for ApiError {
    fn from(blocked: Blocked) -> Self {
        Self::new(ApiErrorCode::Busy, blocked.0)
    }
}

/// The encryption of the compiled states of orchestrations, which may contain pillar data. A master
/// uses its [`Keyring`].
pub trait Sealing: Send + Sync + 'static {
    /// Encrypts `text`, and returns the id of the key with the ciphertext.
    ///
    /// Fails if this master has no key at the moment.
    fn seal(
        &self,
        tables: &Tables,
        text: &str,
        entropy: &dyn Entropy,
    ) -> Result<(PublicKey, Vec<u8>), Blocked>;

    /// Decrypts `sealed` with the key whose id is `key`. Returns `None` if no master could.
    ///
    /// Fails if this master has no key at the moment.
    fn open(
        &self,
        tables: &Tables,
        key: PublicKey,
        sealed: &[u8],
    ) -> Result<Option<String>, Blocked>;
}

/// The context string under which the compiled states of orchestrations are encrypted.
const SEAL_CONTEXT: &str = "orchestration";

impl Sealing for Keyring {
    fn seal(
        &self,
        tables: &Tables,
        text: &str,
        entropy: &dyn Entropy,
    ) -> Result<(PublicKey, Vec<u8>), Blocked> {
        let keys = DataKeys::load(tables, self).map_err(|error| Blocked(error.to_string()))?;
        let sealed = keys.seal_as(SEAL_CONTEXT, text, entropy);
        Ok((sealed.key, sealed.bytes))
    }

    fn open(
        &self,
        tables: &Tables,
        key: PublicKey,
        sealed: &[u8],
    ) -> Result<Option<String>, Blocked> {
        let keys = DataKeys::load(tables, self).map_err(|error| Blocked(error.to_string()))?;
        Ok(keys.open_as(SEAL_CONTEXT, key, sealed).map(|text| text.as_str().to_owned()))
    }
}

/// The template engine. In a master, it runs in worker processes ([`Reactions`]).
#[async_trait::async_trait]
pub trait Renderer: Send + Sync + 'static {
    /// Renders `files` of `rule` for each of `events`, and returns one list of files for each
    /// event.
    ///
    /// Fails if rendering is not possible at the moment. A broken file is an error in its result.
    async fn render(
        &self,
        files: &[String],
        events: &[Event],
        rule: &Definition,
        variables: &Map,
    ) -> Result<Vec<Vec<RenderedFile>>, Blocked>;

    /// Evaluates each Jinja expression to a boolean or an error message.
    ///
    /// Fails if evaluating is not possible at the moment.
    async fn evaluate(
        &self,
        expressions: &[String],
        variables: &Map,
    ) -> Result<Vec<Result<bool, String>>, Blocked>;

    /// Returns the name of a reaction file of `definition` that evidently acts on other hosts than
    /// an event's sender, if there is one. By default, no file exists.
    async fn file_for_other_hosts(&self, _definition: &Definition) -> Option<String> {
        None
    }

    /// Returns whether the pillar has sources besides its files. By default, it has none.
    fn has_external_pillar(&self) -> bool {
        false
    }

    /// Returns whether one of the `earlier` revisions of the pillar may have an encrypted value
    /// that the current one lacks. By default, no file exists.
    async fn has_retired_ciphertext(&self, _earlier: BTreeSet<(Environment, ObjectId)>) -> bool {
        false
    }

    /// Renders an orchestration to its ordered states. Stops early if a template needs the result
    /// of a job that has not run yet. The default implementation has no files.
    ///
    /// Fails if rendering is not possible at the moment. A broken file is an error in the result.
    async fn compile_orchestration(
        &self,
        request: CompileRequest,
    ) -> Result<Rendered<Compiled>, Blocked> {
        Ok(request.compile_without_files().map(Compiled::from))
    }

    /// Renders an orchestration to its declarations, or a map file to its data. By default, no file
    /// exists.
    ///
    /// Fails if rendering is not possible at the moment. A broken file is an error in the result.
    async fn show_orchestration(
        &self,
        request: CompileRequest,
    ) -> Result<Rendered<Value>, Blocked> {
        Ok(request.show_without_files())
    }
}

#[async_trait::async_trait]
impl Renderer for Reactions {
    async fn render(
        &self,
        files: &[String],
        events: &[Event],
        rule: &Definition,
        variables: &Map,
    ) -> Result<Vec<Vec<RenderedFile>>, Blocked> {
        let rendered =
            Reactions::render(self, files, events, &rule.grant, variables, rule.trusts_data())
                .await;
        rendered.map_err(|error| Blocked(error.to_string()))
    }

    async fn evaluate(
        &self,
        expressions: &[String],
        variables: &Map,
    ) -> Result<Vec<Result<bool, String>>, Blocked> {
        let evaluated = Reactions::evaluate(self, expressions, variables).await;
        let results = evaluated.map_err(|error| Blocked(error.to_string()))?;
        Ok(results.into_iter().map(|result| result.map_err(|error| error.to_string())).collect())
    }

    async fn file_for_other_hosts(&self, definition: &Definition) -> Option<String> {
        Reactions::file_for_other_hosts(self, definition).await
    }

    fn has_external_pillar(&self) -> bool {
        Reactions::has_external_pillar(self)
    }

    async fn has_retired_ciphertext(&self, earlier: BTreeSet<(Environment, ObjectId)>) -> bool {
        Reactions::has_retired_ciphertext(self, earlier).await
    }

    async fn compile_orchestration(
        &self,
        request: CompileRequest,
    ) -> Result<Rendered<Compiled>, Blocked> {
        let compiled = Reactions::compile_orchestration(self, request).await;
        compiled.map_err(|error| Blocked(error.to_string()))
    }

    async fn show_orchestration(
        &self,
        request: CompileRequest,
    ) -> Result<Rendered<Value>, Blocked> {
        let shown = Reactions::show_orchestration(self, request).await;
        shown.map_err(|error| Blocked(error.to_string()))
    }
}
