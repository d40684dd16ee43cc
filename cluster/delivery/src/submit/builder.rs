//! Builds and signs every job, from its origin and its spec (ADR 119).
//!
//! **Invariant.** No code changes a job after [`Jobs::build`]. Signing adds only the jid, the
//! opening time and the excerpt of the catalog. Other modules can only read the job, and
//! `jepsen/tests/tidy/jobs.rs` checks that none of them signs one.

use super::origin::{JobOrigin, Provenance, RevisionSource};
use super::plan::{self, PlanProperties};
use super::spec::{Batching, JobSpec, Minions, check_user};
use super::{Jobs, batch, no_match, patch, staged, undo};
use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::access::Actor;
use saltern_model::automation::returner;
use saltern_model::automation::step::Action;
use saltern_model::batch::{BATCH_DURATION_MS_MAX, BatchPolicy};
use saltern_model::sealed_call;
use saltern_store::Tables;
use saltern_store::command::JobCommand;
use saltern_wire::binary::{BinaryChoice, BinaryError};
use saltern_wire::crypto::Signed;
use saltern_wire::decoder::memory_of;
use saltern_wire::excerpt::Excerpt;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::function::Invocation;
use saltern_wire::job::Job;
use saltern_wire::limits::JOB_BYTES_MAX;
use saltern_wire::pillar::PillarVersion;
use saltern_wire::plan::{DEPLOY, DEPLOY_TTL_MS};
use saltern_wire::sealed_call::texts_of;
use saltern_wire::sensitive::{self, Sensitive};
use saltern_wire::target::Target;
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::value::MASK;
use saltern_wire::{JobId, LogicalTime, Map};

/// The maximum memory that the decoded arguments of a job may take, in bytes. A list of jobs
/// decodes dozens at once, and deeply nested lists take hundreds of times their length.
const JOB_MEMORY_BYTES_MAX: usize = 16 * JOB_BYTES_MAX;

/// A signed job that has not been proposed.
#[derive(Debug, Clone)]
pub struct PreparedJob {
    job: Job,
    signed: Signed<Job>,
    batch: Option<BatchPolicy>,
    left_out: RoaringBitmap,
}

/// A job that lacks only its jid, its opening time, its excerpt and its signature.
pub(super) struct UnsignedJob {
    job: Job,
    batch: Option<BatchPolicy>,
    left_out: RoaringBitmap,
}

impl PreparedJob {
    /// Returns the job, with its jid and its resolved targets.
    pub fn job(&self) -> &Job {
        &self.job
    }

    /// Returns the ordinals of the selected minions that [`JobSpec::without`] has left out.
    pub fn left_out(&self) -> &RoaringBitmap {
        &self.left_out
    }

    /// Returns the action with which the step of an automation opens the job.
    pub fn into_action(self) -> Action {
        Action::OpenJob { job: self.signed, batch: self.batch }
    }

    /// Returns the signed job, for a command that needs no batch policy or derives it itself.
    pub fn into_signed(self) -> Signed<Job> {
        self.signed
    }

    /// Returns the command that opens the job.
    pub(super) fn into_command(self) -> JobCommand {
        match self.batch {
            None => JobCommand::Open { job: self.signed },
            Some(policy) => JobCommand::OpenBatch { job: self.signed, policy },
        }
    }
}

impl Jobs {
    /// Builds and signs the job that `origin` asks for. Nothing is written, so an automation can
    /// open the job in the log entry that also moves its cursor.
    ///
    /// The target is resolved against the local tables. The state machine checks the function and
    /// the minions against the origin's permissions when it opens the job.
    ///
    /// Fails with `Invalid` for a malformed or oversized job, `NoMatch` if no minion matches,
    /// `NotFound` if a plan, a revision or a binary does not exist, and `Forbidden` if the target
    /// needs data that the origin may not read. `Busy` and `NoQuorum` may pass.
    pub async fn prepare(
        &self,
        origin: JobOrigin<'_>,
        spec: JobSpec,
    ) -> Result<PreparedJob, ApiError> {
        self.sign_attempt(&self.build(origin, spec).await?, 0)
    }

    /// Seals each argument of `call` that contains one of the `credentials`.
    ///
    /// Fails with `Forbidden` for a limited caller, whose arguments the authoriser has to see.
    fn seal_credentials(
        &self,
        call: &mut Invocation,
        credentials: &[String],
        may_run_anything: bool,
    ) -> Result<(), ApiError> {
        if credentials.is_empty() {
            return Ok(());
        }

        for argument in call.arguments.iter_mut().chain(call.keywords.values_mut()) {
            // The mask of an argument that is sealed already may show a part of such a password.
            let mut opened = argument.clone();
            sensitive::open(std::slice::from_mut(&mut opened), &mut Map::new(), self.keys())?;
            let is_hidden =
                Sensitive::of(argument).is_some_and(|sealed| sealed.to_string() == MASK);

            let texts = texts_of(&opened);
            let is_within = |secret: &String| texts.iter().any(|text| text.contains(secret));
            if is_hidden || !credentials.iter().any(is_within) {
                continue;
            }

            if !may_run_anything {
                let message = "an argument contains a password from the orchestration's pillar, and \
                               would be stored and shown; pass it in the pillar of salt.state, or \
                               ask an admin for the permission for cmd.run with any arguments";
                return Err(ApiError::new(ApiErrorCode::Forbidden, message));
            }
            *argument = Sensitive::seal(&opened, self.keys())?.to_argument();
        }
        Ok(())
    }

    /// Builds the job that `origin` asks for. Fails like [`Self::prepare`].
    pub(super) async fn build(
        &self,
        origin: JobOrigin<'_>,
        spec: JobSpec,
    ) -> Result<UnsignedJob, ApiError> {
        let JobSpec {
            mut call,
            target,
            minions,
            excluded,
            ttl_ms,
            batching,
            ordered,
            follow,
            returners,
            credentials,
        } = spec;
        let tables = self.replica.tables();
        let actor = origin.actor();
        let provenance = Provenance::of(origin, tables);
        check_user(&provenance.user)?;

        // A run that a minion reports gets its job even if it names an unknown returner.
        let is_record = provenance.scheduled.is_some();
        if !is_record {
            let kind_of =
                |name: &str| Some(tables.automation(&returner::id_of(name))?.definition.kind);
            returner::check_defined(&returners, kind_of)
                .map_err(|error| ApiError::new(ApiErrorCode::Invalid, error.to_string()))?;
        }

        // Only a rollout brings sealed arguments, which were sealed for its starter. Any other
        // origin could have taken them from a job that it is not allowed to read.
        let is_sealed = matches!(origin, JobOrigin::Rollout { .. });
        if is_record {
            sealed_call::mask_reported_call(&mut call);
        } else if !is_sealed {
            sealed_call::refuse_sealed(&call.arguments, &call.keywords)?;
            undo::refuse_bad_period(&call)?;
            undo::select_no_revisions(&mut call)?;
            patch::prepare_plan(&mut call)?;
        }
        if actor.is_some() {
            sealed_call::refuse_masks(&mut call)?;
        }

        // Edits in watched directories must be published before any pillar is matched.
        let waited = self.wait_for_edits_of_target(origin, &provenance, &target).await;

        // Determine the targeted minions.
        let (mut targets, mut unmatched) = match &minions {
            Minions::Exactly(ordinals) => (ordinals.clone(), Vec::new()),
            Minions::Matching | Minions::Subset { .. } => {
                self.resolve_for(provenance.caller(), &target).await?
            }
        };

        // A job that applies a plan (an earlier, reviewed dry run) takes its arguments from the
        // plan, and runs only on the plan's minions.
        let planned = match provenance.revisions {
            RevisionSource::Fixed(_) | RevisionSource::Latest => None,
            RevisionSource::Current | RevisionSource::Inherited(_) => {
                follow_plan(tables, actor, &mut call, &mut targets)?
            }
        };
        if planned.is_some() {
            patch::refuse_without_rollout(&call)?;
        }
        if let (Some(planned), Minions::Matching) = (&planned, &minions) {
            unmatched.extend(plan::removed_minions(tables, actor, &call, planned, &target));
            unmatched.sort();
            unmatched.dedup();
        }

        // Here `*` stands for the plan's minions, and must not be recorded as the whole fleet.
        let target = match &planned {
            Some(planned) if target == Target::glob("*") => planned.target.clone(),
            Some(_) | None => target,
        };
        let provenance = match planned {
            Some(planned) => provenance.applying(planned),
            None => provenance,
        };
        if targets.is_empty() {
            // A caller who can list all minions may be told plainly that none matches.
            let token = actor.and_then(|actor| tables.token(actor.token?));
            let reads_all =
                token.is_some_and(|token| token.record.grant.read_scope().is_unrestricted());
            return Err(no_match(actor.filter(|_| !reads_all)));
        }

        // Apply the time to live and the batch options.
        let default_ttl_ms =
            if call.function == DEPLOY { DEPLOY_TTL_MS } else { tables.settings().job_ttl_ms };
        let ttl_ms = ttl_ms.unwrap_or(default_ttl_ms);
        let batch = match batching {
            Batching::Requested(options) if targets.len() >= u64::from(options.minions_min) => {
                Some(batch::policy(options, ttl_ms))
            }
            Batching::Fixed(policy) => Some(policy),
            Batching::Requested(_) | Batching::AllAtOnce => None,
        };
        let batch = if ordered { Some(batch::ordered_policy(batch, ttl_ms)) } else { batch };

        // Draw the subset, and leave out the excluded minions.
        if let Minions::Subset { count, seed } = minions {
            targets = batch::subset(&targets, count, seed);
        }
        let left_out = &targets & &excluded;
        targets -= &left_out;

        // Every minion receives the whole bitmap. Run-length encoding shrinks consecutive ordinals
        // from 8 KB to a few bytes.
        targets.optimize();

        // They must also be published before the revisions are read.
        let unchecked = match waited {
            Some(unchecked) => unchecked,
            None if self.needs_edits(actor, &provenance.revisions, &call, &targets) => {
                self.wait_for_edits(origin.edits_waiter()).await
            }
            None => Vec::new(),
        };

        let mut revisions = choose_revisions(tables, &provenance.revisions, &mut call)?;
        if let Some(revisions) = &revisions {
            staged::refuse_for_automation(tables, origin, &call.function, revisions)?;
        }
        if planted::is(Planted::StagedRevisionServed)
            && matches!(provenance.revisions, RevisionSource::Current)
            && let Some(revisions) = &mut revisions
        {
            for tree in [TreeKind::Files, TreeKind::Pillar] {
                tables.select_staged(revisions, tree, &Environment::base());
            }
        }
        if !unchecked.is_empty() {
            // The revisions carry the warning, also if only the target has needed the pillar.
            revisions.get_or_insert_with(|| tables.revisions());
        }
        if let Some(revisions) = &mut revisions {
            revisions.stale.extend(unchecked);
            match name_binary(tables, &call, &targets, revisions) {
                // As with plans, the state machine refuses and audits a caller without permission.
                Err(_) if plan::is_forbidden(tables, actor, &call, &targets) => {}
                named => named?,
            }
        }

        // A minion may start a batch job hours later, when the pillar has changed.
        let pillar = self.pillar.as_ref().filter(|_| !is_record);
        let pillar_version = pillar
            .and_then(saltern_render::Pillars::version)
            .map(|version| if batch.is_some() { PillarVersion::UNKNOWN } else { version });

        // The arguments of a plan are sealed again, because other patterns apply to this caller.
        // Orders for machines are never sealed, because the state machine has to read them.
        if !is_record && !is_sealed && !matches!(origin, JobOrigin::MachineOperation(_)) {
            sensitive::open(&mut call.arguments, &mut call.keywords, self.keys())?;
            let regexes = provenance.argument_regexes(tables);
            sealed_call::seal_job_call(&mut call, &regexes, self.keys())?;
        }

        let may_run_anything = provenance.may_run_anything(tables, &targets);
        self.seal_credentials(&mut call, &credentials, may_run_anything)?;

        let job = Job {
            cluster: self.cluster,
            generation: self.generation()?,
            master: self.replica.id(),

            // Signing fills in these three.
            jid: JobId::mint(LogicalTime::ZERO, 0),
            opened: LogicalTime::ZERO,
            excerpt: Excerpt::default(),

            by_admin: provenance.by_admin,
            may_run_anything,
            peer: provenance.peer().cloned(),
            scheduled: provenance.scheduled.cloned(),
            trace: provenance.trace.cloned(),
            user: provenance.user,
            cause: provenance.cause,
            revisions,
            pillar_version,

            // The call of a record is only shown, so it entitles the minion to no nested call.
            nested: if is_record { Vec::new() } else { call.nested() },
            function: call.function,
            arguments: call.arguments,
            keywords: call.keywords,
            target: tables.nodegroups().recorded(target),
            targets,
            unmatched,

            // A batch job may last as long as its minions take turns. The timeout for each minion
            // is in the batch policy.
            ttl_ms: if batch.is_some() { BATCH_DURATION_MS_MAX } else { ttl_ms },
            batched: batch.is_some(),
            follow,
            returners,
        };
        Ok(UnsignedJob { job, batch, left_out })
    }

    /// Signs a copy of `unsigned` with a new jid. A later `attempt` skips ahead in time.
    ///
    /// Fails with `Invalid` if the job is too large.
    pub(super) fn sign_attempt(
        &self,
        unsigned: &UnsignedJob,
        attempt: u8,
    ) -> Result<PreparedJob, ApiError> {
        let UnsignedJob { job, batch, left_out } = unsigned;
        let metadata = job.scheduled.iter().flat_map(|run| run.metadata.values());
        let values = job.arguments.iter().chain(job.keywords.values()).chain(metadata);
        if values.map(memory_of).sum::<usize>() > JOB_MEMORY_BYTES_MAX {
            let message = "the job's arguments have too many values; pass fewer lists and mappings";
            return Err(ApiError::new(ApiErrorCode::Invalid, message));
        }

        let (jid, opened) = self.generate_jid(attempt);
        let mut job = Job { jid, opened, ..job.clone() };
        let signed = job.sign(&self.identity);
        if signed.len() > JOB_BYTES_MAX {
            let message = format!(
                "the job has {} bytes, which exceeds the limit of {JOB_BYTES_MAX}; pass smaller \
                 arguments",
                signed.len()
            );
            return Err(ApiError::new(ApiErrorCode::Invalid, message));
        }

        Ok(PreparedJob { job, signed, batch: *batch, left_out: left_out.clone() })
    }

    /// Returns the cluster's generation, for a job that this master signs.
    ///
    /// Fails with `NoQuorum` unless this master is a current member of the cluster.
    fn generation(&self) -> Result<u64, ApiError> {
        let Some(master_list) = self.replica.tables().decoded_master_list() else {
            return Err(ApiError::new(
                ApiErrorCode::NoQuorum,
                "this master has not caught up with the cluster yet; try again, or use another \
                 master",
            ));
        };

        if master_list.master(self.replica.id()).is_none() {
            let message = "this master was removed from the cluster, so nothing was written; use \
                           another master";
            return Err(ApiError::new(ApiErrorCode::NoQuorum, message));
        }

        Ok(master_list.generation)
    }
}

/// Completes `call` and narrows `targets` like [`plan::fill_in_from_plan`], but tells `actor`
/// nothing about a plan that it may not apply.
///
/// Fails if the call is malformed, or if the plan does not exist or has none of the `targets`.
fn follow_plan(
    tables: &Tables,
    actor: Option<&Actor>,
    call: &mut Invocation,
    targets: &mut RoaringBitmap,
) -> Result<Option<PlanProperties>, ApiError> {
    let matched = targets.clone();
    let planned = match plan::fill_in_from_plan(tables, call, targets) {
        // Let the state machine refuse and audit this job.
        Err(_) if plan::is_forbidden(tables, actor, call, targets) => None,
        completed => completed?,
    };

    // A caller who may run the job on the matched minions may learn why the plan excludes them.
    if let Some(planned) = &planned
        && targets.is_empty()
        && !matched.is_empty()
        && !plan::is_forbidden(tables, actor, call, &matched)
    {
        return Err(plan::not_in_plan(tables, planned, &matched));
    }
    Ok(planned)
}

/// Returns the revisions of files and pillar for `call`, or `None` if the job pins none. Leaves in
/// the argument `staged` of a plan only the environments that have a staged revision.
///
/// Fails if `call` makes a plan at a revision that cannot be selected.
fn choose_revisions(
    tables: &Tables,
    source: &RevisionSource<'_>,
    call: &mut Invocation,
) -> Result<Option<Revisions>, ApiError> {
    let mut revisions = match source {
        RevisionSource::Fixed(revisions) => return Ok(revisions.as_deref().cloned()),
        RevisionSource::Latest => return Ok(Some(tables.revisions())),
        RevisionSource::Current | RevisionSource::Inherited(_)
            if !Revisions::are_needed_by(call) =>
        {
            return Ok(None);
        }
        RevisionSource::Current => tables.revisions(),
        RevisionSource::Inherited(revisions) => Revisions::clone(revisions),
    };

    let selected = plan::selected_revision(tables, call)?;
    if let Some((environment, commit)) = &selected {
        revisions.files.insert(environment.clone(), *commit);
        tables.allow_undoing_staged(&mut revisions);
        tables.mark_as_rollback(&mut revisions);
    }

    let at = selected.as_ref().map(|(environment, _)| environment);
    staged::select(tables, call, at, &mut revisions)?;
    Ok(Some(revisions))
}

/// Adds the revisions of the minion binaries to `revisions` if `call` is an upgrade.
///
/// Fails with `Invalid` if the call names no SHA-256, names a binary for the wrong architecture, or
/// if `targets` include a stock minion. Fails with `NotFound` if a SHA-256 is unknown.
fn name_binary(
    tables: &Tables,
    call: &Invocation,
    targets: &RoaringBitmap,
    revisions: &mut Revisions,
) -> Result<(), ApiError> {
    let needed = BinaryChoice::needed_by(call)
        .map_err(|error| ApiError::new(ApiErrorCode::Invalid, error.to_string()))?;
    let Some(choice) = needed else { return Ok(()) };

    // An upgrade ends at its first failure, so a stock minion would stop it halfway.
    let stock = tables.stock_minions_among(targets);
    if !stock.is_empty() {
        let message = format!(
            "stock minions cannot be upgraded to a minion binary: {}; target only native minions \
             with -G 'saltern_version:*', or replace Salt with `saltern migrate adopt`",
            saltern_model::freeze::name_some(&stock)
        );
        return Err(ApiError::new(ApiErrorCode::Invalid, message));
    }

    for (named_for, id) in choice.binaries() {
        let Some(binary) = tables.binary(id) else {
            let message = BinaryError::NotFound(id.clone()).to_string();
            return Err(ApiError::new(ApiErrorCode::NotFound, message));
        };
        if let Some(named_for) = named_for.filter(|named_for| *named_for != binary.architecture) {
            let message = format!(
                "minion binary {} is built for {}, not for {named_for}; see `saltern minion \
                 binaries list`",
                id.short(),
                binary.architecture
            );
            return Err(ApiError::new(ApiErrorCode::Invalid, message));
        }
        revisions.binaries.insert(id.environment().clone(), binary.commit);
    }
    Ok(())
}
