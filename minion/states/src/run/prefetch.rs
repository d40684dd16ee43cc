//! Fetches everything that a run needs from the masters before its first state, or else rejects the
//! run (P16). A file that does not exist in the tree fails only the state that needs it.
//!
//! First the files that states read are fetched. Then each state's content is generated once in a
//! trial rendering. This fetches the imports of templates, and reads the pillar and the mine. A
//! trial stops when its template queries the host, because an earlier state may still change the
//! result.
//!
//! Anything that a template needs after that point is fetched when its state runs, from the same
//! revision. The same holds for a large file that its state may never read.

use super::engine::Engine;
use super::faults::{FailsAt, state_error};
use super::rendering::Rendering;
use super::required_files::{RequiredFiles, TreeFile, json_chunk};
use super::validate::arguments_for;
use crate::assess::FileTemplate;
use crate::files::RemoteFiles;
use saltern_modules::{
    self as modules, Args, FunctionError, Host, Invocation, Tree as _, find_state, preflight,
};
use saltern_sls::compile::{Low, State};
use saltern_sls::data::python_str;
use saltern_sls::{BASE, Error, Minion, Renderer, SourceLocation};
use saltern_wire::catalog::{self, Flag, Runner};
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::stale::Staleness;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;

/// The size of the largest file that is prefetched even if no state is certain to read it, in
/// bytes. The limit is meant to exclude an installer that is guarded by `creates`.
const SPECULATIVE_BYTES_MAX: u64 = 1 << 20;

/// The status of a trial rendering, in which a template is rendered before the run, only to fetch
/// the files and data that it needs.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum TrialRendering {
    /// No trial is in progress, so templates may call any function.
    #[default]
    Off,
    /// A trial is in progress.
    On,
    /// The trial was aborted, because the template called a function that depends on the host.
    Aborted,
}

impl TrialRendering {
    /// Returns whether a template may call `function` now. During a trial rendering (one before the
    /// run, to fetch what the template needs), only `mine.get` and functions whose result cannot
    /// change are allowed. Any other function sets `trial` to `Aborted`.
    pub(super) fn allows_call(trial: &Cell<Self>, function: &str) -> bool {
        let is_constant = catalog::has(function, Flag::Constant);
        if trial.get() == Self::On && function != "mine.get" && !is_constant {
            trial.set(Self::Aborted);
        }
        trial.get() != Self::Aborted
    }
}

impl Rendering<'_> {
    /// Fetches the files that the states in `low` need from the masters, and renders their
    /// templates once in advance to fetch their imports. Records a fault for each state that lacks
    /// a file or whose content cannot be generated. Returns the errors of those faulty states that
    /// have no condition, such as `onlyif` or `onchanges`, that could skip them.
    ///
    /// Fails if something cannot be fetched.
    pub(super) fn prefetch(&self, low: &Low) -> Result<Vec<Error>, Vec<Error>> {
        let engine = self.engine;
        let remote = engine.run_context.remote.as_deref();

        // Local files need no fetching. Check them only if the faults must be known before the run:
        // for `clean`, for a plan, or for `strict`.
        let cleans = low.states().any(|state| state.flag("clean") == Some(true));
        let is_plan = matches!(self.options.verb, "plan" | "apply_plan");
        if remote.is_none() && !cleans && !is_plan && !engine.run_context.is_strict() {
            return Ok(Vec::new());
        }

        let without_location =
            |error: io::Error| vec![SourceLocation::default().error(error.to_string())];
        let is_file = |file: &TreeFile| -> io::Result<Option<bool>> {
            // A state that cannot read a local file reports the reason itself.
            let Some(remote) = remote else { return Ok(engine.is_local_file(file).ok().flatten()) };
            let Some(revision) = remote.revision(&file.environment)? else { return Ok(None) };
            Ok(revision.entry(&file.path)?.map(|entry| entry.kind.is_file()))
        };
        let states = low.states().filter(|state| !engine.faults.borrow().prevents(state));
        let required = states.map(|state| RequiredFiles::for_state(&engine.host, &is_file, state));
        let required = required.collect::<io::Result<Vec<_>>>().map_err(without_location)?;
        if let Some(remote) = remote {
            fetch_required_files(&engine.host, remote, &required).map_err(without_location)?;
        }

        // Templates can modify the pillar, so the trial uses its own copy of the renderer.
        let current_renderer = &engine.run_context.template_data.renderer;
        let run_renderer = current_renderer.replace(Some(self.renderer.fork()));
        let errors = self.find_certain_failures(remote, &required);
        current_renderer.replace(run_renderer);
        errors
    }

    /// Generates the file content of each state in advance, without writing it, and returns an
    /// error for each state that is certain to fail.
    ///
    /// Fails if a file transfer or a valid mine request fails.
    fn find_certain_failures(
        &self,
        remote: Option<&RemoteFiles>,
        required: &[RequiredFiles<'_>],
    ) -> Result<Vec<Error>, Vec<Error>> {
        let mine_failure = || self.engine.run_context.template_data.mine_failure();
        let mut errors = Vec::new();
        let mut pillar_unchanged = true;
        let mut inputs_unchanged = true;
        for state_files in required {
            let state = state_files.state;
            let mut problems = state_files.missing.clone();
            if problems.is_empty() {
                // A failed trial counts only if the real run will have the same inputs.
                let has_final_inputs = pillar_unchanged
                    && (inputs_unchanged || !state_files.has_template())
                    && !state_files.has_slot;
                if let Some(failure) = self.engine.try_content(state_files)
                    && has_final_inputs
                {
                    problems.push(failure.to_string());
                }
            }

            if let Some(reason) = remote.and_then(|remote| remote.failure().or_else(mine_failure)) {
                return Err(vec![state_error(state, reason)]);
            }
            for problem in problems {
                let error = state_error(state, problem);
                self.engine.faults.borrow_mut().add(state, FailsAt::Itself, &error);
                if !state_files.is_conditional() {
                    errors.push(error);
                }
            }

            // This state may change what the templates of later states see.
            pillar_unchanged &= state_files.state.flag("reload_pillar") != Some(true);
            inputs_unchanged &= !changes_inputs(state_files.state);
        }

        Ok(errors)
    }
}

impl Engine {
    /// Returns the certain failures that [`Rendering::prefetch`] would find for `state` on
    /// `minion`, if the masters had the files of the local state tree. With `generates_content`,
    /// this includes a missing pillar key.
    ///
    /// Fails if the tree cannot be read.
    pub(super) fn find_missing_inputs(
        &self,
        state: &State,
        minion: &Minion,
        generates_content: bool,
    ) -> io::Result<Vec<Error>> {
        let tree = &*self.run_context;
        let environments = tree.files().environments();
        let is_file = |file: &TreeFile| -> io::Result<Option<bool>> {
            // The masters may have an environment that the local tree lacks.
            if !environments.contains(&file.environment) {
                return Ok(Some(state.function != "recurse"));
            }
            self.is_local_file(file).map_err(io::Error::other)
        };

        let required = RequiredFiles::for_state(&self.host, &is_file, state)?;
        if required.is_conditional() {
            return Ok(Vec::new());
        }

        let mut problems = required.missing.clone();
        if problems.is_empty()
            && generates_content
            && !required.has_slot
            && required.files.is_empty()
        {
            let renderer = Renderer::new(tree.files(), tree.templates.clone(), minion);
            let own_renderer = tree.template_data.renderer.replace(Some(renderer));
            problems.extend(self.try_content(&required).map(|failure| failure.to_string()));
            tree.template_data.renderer.replace(own_renderer);
        }

        Ok(problems.into_iter().map(|problem| state_error(state, problem)).collect())
    }

    /// Returns whether an entry of the local state tree is a file and not a directory, or `None` if
    /// there is no such entry. Fails if the tree cannot be read.
    fn is_local_file(&self, file: &TreeFile) -> Result<Option<bool>, FunctionError> {
        let TreeFile { environment, path } = file;
        if self.run_context.file(environment, path)?.is_some() {
            return Ok(Some(true));
        }
        Ok(self.run_context.list(environment, path)?.map(|_| false))
    }

    /// Generates the file content of one state in advance, without writing it, and returns the
    /// error if that fails. Returns `None` if it succeeds, or if the result depends on the host.
    fn try_content(&self, state_files: &RequiredFiles<'_>) -> Option<FunctionError> {
        let check_content = |function: &str, args: &Args| {
            self.run_as_trial(|| preflight::check_content(&self.host, function, args))?.err()
        };
        self.run_context.template_data.begin_function(&state_files.state.chunk);

        if self.is_bridged(state_files.state) {
            // Stock Salt renders these templates with its own variables. The trial only fetches
            // their imports, and its result is ignored.
            let renderer = self.renderer().ok()?;
            for template in
                FileTemplate::for_state(&*self.run_context.files(), state_files.state).ok()?
            {
                self.run_as_trial(|| drop(template.render(&renderer)));
            }
            None
        } else if state_files.is_recurse() && state_files.has_template() {
            // Try every file even after a failure, because the run may still go ahead.
            let mut first_error = None;
            for args in preflight::managed_files(&self.host, &state_files.args).ok()? {
                let error = check_content("file.managed", &args);
                first_error = first_error.or(error);
            }
            first_error
        } else {
            check_content(&state_files.state.full_function(), &state_files.args)
        }
    }

    /// Runs `work`, which renders templates before the run, while functions that depend on the host
    /// are forbidden. Returns its result, or `None` if a template tried to call such a function.
    fn run_as_trial<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let trial = &self.run_context.template_data.trial;
        trial.set(TrialRendering::On);
        let result = work();
        (trial.take() == TrialRendering::On).then_some(result)
    }

    /// Checks that the masters have the call's environment. Does nothing if the run uses local
    /// files.
    ///
    /// `names_sls` is whether the call names its SLS. A highstate without `saltenv` accepts any
    /// environment, because the top file may come from any.
    ///
    /// Fails if there is no suitable environment, or the masters do not respond.
    pub(super) fn require_environment(&self, names_sls: bool) -> io::Result<()> {
        let (Some(remote), environment) =
            (&self.run_context.remote, self.run_context.environment())
        else {
            return Ok(());
        };

        let any_will_do = !names_sls && self.run_context.option("saltenv").is_null();
        if remote.revisions()?.files.keys().any(|name| any_will_do || name.as_str() == environment)
        {
            return Ok(());
        }

        let is_missing = |tree: TreeKind, name: &Environment| {
            tree == TreeKind::Files && name.as_str() == environment
        };
        if let Some(problem) = Staleness::of_used(&remote.revisions()?.stale, is_missing).first() {
            return Err(io::Error::other(format!(
                "The masters cannot publish the environment '{environment}': {}",
                problem.reason
            )));
        }

        Err(io::Error::other(remote.masters.explain_missing_environment(&environment)))
    }

    /// Returns the commit id of the masters' files from which `state` comes, or `None` if the run
    /// uses local files.
    pub(super) fn revision_of(&self, state: &State) -> Option<String> {
        let environment = environment_of(state);
        let remote = self.run_context.remote.as_ref()?;
        remote.mark_used(&environment);
        Some(remote.revision(&environment).ok()??.commit.to_string())
    }
}

/// Returns the environment of the SLS that declares `state`.
pub(super) fn environment_of(state: &State) -> String {
    state.chunk.get("__env__").map_or_else(|| BASE.into(), python_str)
}

/// Fetches the files of all states in as few requests as possible. Files that a state may never
/// read are fetched only if they are small.
fn fetch_required_files(
    host: &Host,
    remote: &RemoteFiles,
    required: &[RequiredFiles<'_>],
) -> io::Result<()> {
    let (certain, conditional): (Vec<&RequiredFiles<'_>>, Vec<_>) =
        required.iter().partition(|state_files| state_files.will_read_files(host));
    fetch_files(remote, certain.iter().flat_map(|state_files| &state_files.files), None)?;
    let mentioned = required.iter().flat_map(|state_files| &state_files.mentioned);
    fetch_files(
        remote,
        conditional.iter().flat_map(|state_files| &state_files.files).chain(mentioned),
        Some(SPECULATIVE_BYTES_MAX),
    )
}

/// Fetches `files` and the file modes of their environments into the cache. If `bytes_max` is
/// given, larger files are skipped.
fn fetch_files<'a>(
    remote: &RemoteFiles,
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

/// Returns whether `state` may change the grains, mine values or accumulators that the templates of
/// later states see. Their real rendering may then differ from a trial before the run.
fn changes_inputs(state: &State) -> bool {
    let may_change = |function: &str| catalog::runner_of(function) != Some(Runner::Module);
    let calls = if state.module == "module" { module_calls(state) } else { Vec::new() };
    state.module == "grains"
        || state.flag("reload_grains") == Some(true)
        || state.function == "accumulated"
        || calls.iter().any(|call| may_change(&call.function))
}

/// Returns the execution function calls that a `module.*` state makes.
fn module_calls(state: &State) -> Vec<Invocation> {
    let arguments =
        find_state("module.run").map(|function| arguments_for(function, json_chunk(state)));
    modules::module_run_calls(&arguments.unwrap_or_default())
}
