//! Brings what a run needs of the masters before its first state, or refuses the run (P16).
//!
//! The files that states read are fetched. Their content is made once on trial, which fetches the
//! imports of templates, and asks pillar and mine. A trial ends where its template asks the host:
//! an earlier state may still change the answer.
//!
//! **Caveat.** What a template needs behind that point is fetched when its state runs, from the
//! same revision. So is a large file of a state that may never read it.

use super::check::arguments_for;
use super::engine::Engine;
use super::needs::{Needs, TreeFile, json_chunk};
use crate::assess::FileTemplate;
use crate::files::Remote;
use saltern_modules::{self as modules, Args, FunctionError, Host, Invocation, find_state, trial};
use saltern_sls::compile::{Low, State};
use saltern_sls::data::text;
use saltern_sls::{BASE, Error, Place, Renderer};
use saltern_wire::catalog::{self, Flag, Runner};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;

/// Largest file that is fetched although no state may read it, in bytes. An installer behind
/// `creates` is larger.
const SPECULATIVE_BYTES_MAX: u64 = 1 << 20;

/// Whether a template is being rendered on trial.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Trial {
    #[default]
    Off,
    On,
    /// The template has asked the host.
    Ended,
}

impl Trial {
    /// Whether a template may call `function` now.
    pub(super) fn admits(trial: &Cell<Self>, function: &str) -> bool {
        let is_constant = catalog::has(function, Flag::Constant);
        if trial.get() == Self::On && function != "mine.get" && !is_constant {
            trial.set(Self::Ended);
        }
        trial.get() != Self::Ended
    }
}

impl Engine {
    pub(super) fn prefetch(&self, low: &Low, renderer: &Renderer) -> Result<(), Vec<Error>> {
        let Some(remote) = &self.sources.remote else { return Ok(()) };
        let unplaced = |error: io::Error| vec![Place::default().refuse(error.to_string())];
        let all = low.states().map(|state| Needs::of(&self.host, remote, state));
        let all = all.collect::<io::Result<Vec<_>>>().map_err(unplaced)?;
        fetch(&self.host, remote, &all).map_err(unplaced)?;

        // Templates may change the pillar, which a trial must not.
        let of_run = self.sources.renderer.replace(Some(renderer.fork()));
        let errors = self.try_states(remote, &all);
        self.sources.renderer.replace(of_run);
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// What is bound to fail for want of something from the masters.
    fn try_states(&self, remote: &Remote, all: &[Needs<'_>]) -> Vec<Error> {
        let mut errors = Vec::new();
        let mut pillar_holds = true;
        let mut inputs_hold = true;
        for needs in all {
            let refuse = |cause: String| {
                needs.state.place.refuse(format!("state '{}': {cause}", needs.state.id))
            };

            let mut faults = needs.missing.clone();
            if faults.is_empty() {
                let is_final =
                    pillar_holds && (inputs_hold || !needs.has_template()) && !needs.has_slot;
                let failure = self.try_content(remote, needs).filter(|_| is_final);
                faults.extend(failure.map(|failure| failure.to_string()));
            }

            if let Some(cause) = remote.failure().or_else(|| self.sources.mine_failure()) {
                return vec![refuse(cause)];
            }
            if !needs.is_conditional() {
                errors.extend(faults.into_iter().map(refuse));
            }

            pillar_holds &= needs.state.flag("reload_pillar") != Some(true);
            inputs_hold &= !changes_inputs(needs.state);
        }

        errors
    }

    /// Why the content of a state cannot be made.
    fn try_content(&self, remote: &Remote, needs: &Needs<'_>) -> Option<FunctionError> {
        let make = |function: &str, args: &Args| {
            self.on_trial(|| trial::make_content(&self.host, function, args))?.err()
        };
        self.sources.begin(needs.state);

        if self.is_bridged(needs.state) {
            // Salt renders these, with variables of its own: the trial only fetches.
            let renderer = self.renderer().ok()?;
            for template in FileTemplate::of(remote, needs.state).ok()? {
                self.on_trial(|| drop(template.render(&renderer)));
            }
            None
        } else if needs.is_recurse() && needs.has_template() {
            // All are tried: a failure need not stop the run.
            let files = trial::managed_files(&self.host, &needs.args).ok()?;
            files.fold(None, |first, args| first.or(make("file.managed", &args)))
        } else {
            make(&needs.state.full_function(), &needs.args)
        }
    }

    /// What `work` gives; `None` if one of its templates has asked the host.
    fn on_trial<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let trial = self.host.kept::<Cell<Trial>>();
        trial.set(Trial::On);
        let result = work();
        (trial.take() == Trial::On).then_some(result)
    }

    /// Fails if the masters lack the environment of the call. The top file may come from any,
    /// unless the call names one.
    pub(super) fn require_environment(&self, names_sls: bool) -> io::Result<()> {
        let (Some(remote), environment) = (&self.sources.remote, self.sources.environment()) else {
            return Ok(());
        };

        let any_will_do = !names_sls && self.sources.option("saltenv").is_null();
        if remote.revisions()?.files.keys().any(|name| any_will_do || name.as_str() == environment)
        {
            return Ok(());
        }

        Err(io::Error::other(format!(
            "The masters have no environment '{environment}': \
             give them a tree with `saltern files push`, or set `file_client: local`"
        )))
    }

    /// The revision that a state comes from.
    pub(super) fn revision_of(&self, state: &State) -> Option<String> {
        let environment = state.chunk.get("__env__").map_or_else(|| BASE.into(), text);
        Some(self.sources.remote.as_ref()?.revision(&environment).ok()??.commit.to_string())
    }
}

/// Fetches the files of all states together.
fn fetch(host: &Host, remote: &Remote, all: &[Needs<'_>]) -> io::Result<()> {
    let (due, conditional): (Vec<&Needs<'_>>, Vec<_>) =
        all.iter().partition(|needs| needs.is_due(host));
    fetch_files(remote, due.iter().flat_map(|needs| &needs.files), None)?;
    let mentioned = all.iter().flat_map(|needs| &needs.mentioned);
    fetch_files(
        remote,
        conditional.iter().flat_map(|needs| &needs.files).chain(mentioned),
        Some(SPECULATIVE_BYTES_MAX),
    )
}

fn fetch_files<'a>(
    remote: &Remote,
    files: impl Iterator<Item = &'a TreeFile>,
    bytes_max: Option<u64>,
) -> io::Result<()> {
    let mut by_environment = BTreeMap::<&str, Vec<&String>>::new();
    for file in files {
        by_environment.entry(&file.environment).or_default().push(&file.path);
    }

    for (environment, paths) in by_environment {
        let Some(revision) = remote.revision(environment)? else { continue };
        match bytes_max {
            Some(bytes_max) => revision.fetch_small_files(paths, bytes_max)?,
            None => revision.fetch_files(paths)?,
        }
        revision.modes()?;
    }
    Ok(())
}

/// Whether templates of later states may see other grains, mine values or accumulators than a trial
/// does.
fn changes_inputs(state: &State) -> bool {
    let may_change = |function: &str| catalog::runner_of(function) != Some(Runner::Module);
    let calls = if state.module == "module" { module_calls(state) } else { Vec::new() };
    state.module == "grains"
        || state.function == "accumulated"
        || calls.iter().any(|call| may_change(&call.function))
}

fn module_calls(state: &State) -> Vec<Invocation> {
    let arguments =
        find_state("module.run").map(|function| arguments_for(function, json_chunk(state)));
    modules::module_run_calls(&arguments.unwrap_or_default())
}
