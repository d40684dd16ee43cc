//! Resolves those targets of runners that need more than this master's tables: a target by pillar,
//! and the target of a function that deletes mine values.
//!
//! Both use the code that resolves the target of a job, so the same rules apply to their callers.

use super::arguments::Arguments;
use super::{CallSource, Caller, Runners, invalid, starting};
use roaring::RoaringBitmap;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_delivery::submit::{Jobs, PillarQuery, Resolved};
use saltern_model::access::Denied;
use saltern_wire::runner::RunnerCall;
use saltern_wire::runner::catalog::{Callee, Read, Runner, Work, classify};
use saltern_wire::target::{Budget, Target, TargetError, TargetKind};
use saltern_wire::{MinionId, Ordinal};
use std::sync::Arc;

/// The maximum number of minions whose mine values one call deletes, in one log entry.
const CLEARED_MAX: u64 = 10_000;

impl Runners {
    /// Returns the minions whose mine values `call` deletes for `source`, or `None` if it lacks
    /// `tgt` or a required `clear_mine_func_flag`.
    ///
    /// Fails if the target is invalid or matches too many minions. Like a job, it also fails if the
    /// target includes a minion that is outside the caller's targets.
    pub(crate) async fn minions_to_clear(
        &self,
        jobs: &Jobs,
        call: &RunnerCall,
        source: &CallSource<'_>,
    ) -> Result<Option<Vec<Ordinal>>, ApiError> {
        let Callee::Builtin(runner, bound) = classify(call).map_err(invalid)? else {
            return Ok(None);
        };

        // As in Salt, these functions delete nothing unless they are told what to delete.
        let arguments = Arguments::new(runner, bound);
        let lacks_function = arguments.function() == "cache.clear_mine_func"
            && arguments.value("clear_mine_func_flag").is_none();
        if lacks_function || arguments.value("tgt").is_none() {
            return Ok(None);
        }

        let target = arguments.target()?;
        let (matched, unmatched) =
            jobs.resolve_with_grant(&source.name, source.grant, &target).await?;
        if matched.len() > CLEARED_MAX {
            let advice = format!("target at most {CLEARED_MAX} minions in one call");
            return Err(arguments.wrong("tgt", &advice));
        }

        // Skipping a minion would falsely tell the caller that its values are gone.
        let scope = source.grant.read_scope();
        let mut named = self.0.replica.tables().sorted_names(&matched).into_iter().chain(unmatched);
        if let Some(minion) = named.find(|minion| !scope.contains(minion)) {
            let who = source.name.clone();
            let denied = Denied::Target { who, minion: Some(minion), allowed: scope.to_string() };
            return Err(ApiError::new(ApiErrorCode::Forbidden, denied.to_string()));
        }
        Ok(Some(matched.iter().map(Ordinal).collect()))
    }

    /// Resolves the target of a function that reads, if it has one that needs pillar.
    ///
    /// Fails like [`Jobs::match_pillar`].
    pub(super) async fn match_pillar(
        &self,
        arguments: &Arguments,
        caller: &Caller,
    ) -> Result<Option<Resolved>, ApiError> {
        let Some(work) = Runner::find(arguments.function()).map(|runner| runner.work) else {
            return Ok(None);
        };
        let name = &caller.actor.name;
        let Some(target) = self.pillar_target(work, arguments, name).await? else {
            return Ok(None);
        };

        let mut is_literal = matches!(work, Work::Read(Read::Mine)) && target.is_literal_in_mine();
        let mut candidates = None;
        if matches!(work, Work::Read(Read::CompoundMatches)) {
            // As in Salt, pillar values are compared literally, so that a minion cannot satisfy a
            // signing policy through a wildcard match.
            is_literal = true;
            let minion = MinionId::new(arguments.text_or("minion_id", "")?).ok();
            let ordinal = minion.and_then(|minion| self.0.replica.tables().ordinal_of(&minion));
            candidates = Some(ordinal.iter().map(|ordinal| ordinal.0).collect::<RoaringBitmap>());
        }

        let caller = Some((name.clone(), caller.grant.clone()));
        let query = PillarQuery { caller, target, is_literal, candidates, steps: Arc::default() };
        let jobs = self.0.jobs.get().ok_or_else(starting)?;
        jobs.match_pillar(query, &self.0.readers).await.map(Some)
    }

    /// Fails if `call` has a target that needs pillar. `name` is the caller's name.
    pub(super) async fn refuse_pillar_target(
        &self,
        call: &RunnerCall,
        name: &str,
    ) -> Result<(), ApiError> {
        let Callee::Builtin(runner, bound) = classify(call).map_err(invalid)? else {
            return Ok(());
        };

        let arguments = Arguments::new(runner, bound);
        match self.pillar_target(runner.work, &arguments, name).await? {
            Some(_) => Err(invalid(TargetError::PillarIsPrivate)),
            None => Ok(()),
        }
    }

    /// Returns the target of a function that reads, if it needs pillar. Fails if the arguments do
    /// not form a target.
    async fn pillar_target(
        &self,
        work: Work,
        arguments: &Arguments,
        name: &str,
    ) -> Result<Option<Target>, ApiError> {
        let Some(target) = target_of(work, arguments)? else { return Ok(None) };
        if matches!(target.kind, TargetKind::Glob | TargetKind::List) {
            return Ok(None);
        }

        // Any other error in the target is reported when the function compiles it.
        let groups = self.0.replica.tables().nodegroups();
        let check = move || {
            let error = target.matcher(&groups, &mut Budget::full()).err();
            (error == Some(TargetError::PillarIsPrivate)).then_some(target)
        };
        Ok(self.0.readers.run(name, check).await?)
    }
}

/// Returns the target with which a function that reads selects minions, or `None` if it has none.
fn target_of(work: Work, arguments: &Arguments) -> Result<Option<Target>, ApiError> {
    if matches!(work, Work::Read(Read::CompoundMatches)) {
        return Ok(Some(Target::new(TargetKind::Compound, arguments.text_or("expr", "")?)));
    }

    let selects = matches!(
        work,
        Work::ShowPillars
            | Work::Read(Read::Up | Read::Down | Read::Status | Read::Versions)
            | Work::Read(Read::Mine | Read::AllMine | Read::Grains)
    );
    selects.then(|| arguments.target()).transpose()
}
