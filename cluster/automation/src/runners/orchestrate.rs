//! The arguments of the runners that start or show an orchestration.

use super::arguments::Arguments;
use super::execute::ExecuteCall;
use super::invalid;
use super::rollout::RolloutCall;
use saltern_api_types::ApiError;
use saltern_model::access::Grant;
use saltern_model::automation::orchestration::OrchestrationStart;
use saltern_render::orchestrations::{CompileRequest, Source};
use saltern_store::Tables;
use saltern_wire::config::list_items;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, TreeKind};
use saltern_wire::runner::catalog::{Callee, Work, classify, opens_job, starts_rollout};
use saltern_wire::runner::{Form, RunnerCall};
use saltern_wire::stale::Staleness;
use saltern_wire::{Map, Value};
use serde_json::json;

/// The arguments of `state.orchestrate_single` that are not passed on to the state.
const OWN_ARGUMENTS: [&str; 3] = ["fun", "test", "pillar"];

/// A validated call of one of the `state.orchestrate*` runners, or of a runner that opens a job or
/// starts a rollout.
#[derive(Debug)]
pub(crate) struct OrchestrateCall {
    form: Form,
    /// The name under which operators see the orchestration.
    name: String,
    source: Source,
    saltenv: Environment,
    pub(crate) pillarenv: Option<Environment>,
    pub(crate) pillar: Map,
    exclude: Value,
    test: bool,
}

impl OrchestrateCall {
    /// Validates `call`.
    ///
    /// Fails with `Invalid` if it is a call of another function, or if an argument is wrong.
    pub(crate) fn parse(call: &RunnerCall) -> Result<Self, ApiError> {
        if opens_job(&call.function) {
            return ExecuteCall::parse(call)
                .map(|parsed| Self::without_states(&parsed.call.function));
        }
        if starts_rollout(&call.function) {
            let RolloutCall { target, pillar, is_dry_run, .. } = RolloutCall::parse(call)?;
            let plain = Self::without_states(&format!("{} {}", call.function, target.expression));
            return Ok(Self { form: Form::Rollout, pillar, test: is_dry_run, ..plain });
        }

        let other = || {
            invalid(format!(
                "{:.128} starts no orchestration; use state.orchestrate",
                call.function
            ))
        };
        let Callee::Builtin(runner, bound) = classify(call).map_err(invalid)? else {
            return Err(other());
        };
        let form = if let Work::Orchestrate(form) = runner.work {
            form
        } else if runner.work == Work::ShowOrchestration {
            Form::Sls
        } else {
            return Err(other());
        };

        let arguments = Arguments::new(runner, bound.clone());
        let (name, source) = match form {
            Form::Sls => sls_source(&arguments)?,
            Form::Single => single_source(&arguments, &bound)?,
            Form::High => ("(high data)".into(), Source::High(arguments.map("data")?.into())),
            Form::Execute | Form::Rollout => return Err(other()),
        };
        Ok(Self {
            form,
            name: format!("{name:.200}"),
            source,
            saltenv: arguments.parsed("saltenv")?.unwrap_or_default(),
            pillarenv: arguments.parsed("pillarenv")?,
            pillar: arguments.map("pillar")?,
            exclude: bound
                .get("exclude")
                .filter(|_| form == Form::Sls)
                .cloned()
                .unwrap_or_default(),
            test: arguments.flag("test", false)?,
        })
    }

    /// Returns an orchestration without states, which is named after its `work`.
    fn without_states(work: &str) -> Self {
        Self {
            form: Form::Execute,
            name: format!("({work:.198})"),
            source: Source::High(Map::new().into()),
            saltenv: Environment::default(),
            pillarenv: None,
            pillar: Map::new(),
            exclude: Value::Null,
            test: false,
        }
    }

    /// Returns the start of the orchestration, at the current revisions.
    pub(super) fn into_start(self, tables: &Tables) -> OrchestrationStart {
        let Self { form, name, test, .. } = self;
        OrchestrationStart { form, name, test, revisions: tables.revisions() }
    }

    /// Returns a warning for each stale source of the environments that this call selects.
    pub(crate) fn stale_warnings(&self, revisions: &Revisions) -> Vec<String> {
        let pillarenv = self.pillarenv.clone().unwrap_or_else(Environment::base);
        let stale = Staleness::of_used(&revisions.stale, |tree, name| match tree {
            TreeKind::Files => *name == self.saltenv,
            TreeKind::Pillar => *name == pillarenv,
            TreeKind::Reactor | TreeKind::Binaries => false,
        });
        stale.iter().map(ToString::to_string).collect()
    }

    /// Returns the inputs for rendering the orchestration. `by_operator` says whether an operator
    /// has started it, and not a rule or a schedule.
    pub(crate) fn compile_request(
        &self,
        revisions: Revisions,
        grant: &Grant,
        by_operator: bool,
    ) -> CompileRequest {
        CompileRequest {
            saltenv: self.saltenv.clone(),
            pillarenv: self.pillarenv.clone(),
            pillar: self.pillar.clone(),
            exclude: self.exclude.clone(),
            test: self.test,
            by_operator,
            by_automation: !by_operator,
            ..CompileRequest::new(self.source.clone(), revisions, grant.clone())
        }
    }
}

/// Returns the name and the source of an orchestration that the argument `mods` gives.
fn sls_source(arguments: &Arguments) -> Result<(String, Source), ApiError> {
    let joined = arguments.list("mods")?.join(",");
    let mut names = Vec::new();
    for name in list_items(&joined) {
        names.push(String::from(name));
    }

    if names.is_empty() {
        return Err(arguments.wrong("mods", "specify the name of an SLS file, such as orch.deploy"));
    }
    Ok((names.join(","), Source::Sls(names)))
}

/// Returns the name and the source of an orchestration that has one state.
fn single_source(arguments: &Arguments, bound: &Map) -> Result<(String, Source), ApiError> {
    let function = arguments.text_or("fun", "")?;
    if !function.contains('.') {
        return Err(arguments.wrong("fun", "specify a state function, such as salt.function"));
    }

    let name = arguments.text_or("name", "")?;
    let mut declared = Vec::new();
    for (key, value) in bound {
        // Every state sees the call's pillar, but `salt.state` must also hand it to its minions.
        let is_handed_on = key == "pillar" && function == "salt.state";
        if is_handed_on || !OWN_ARGUMENTS.contains(&key.as_str()) {
            declared.push(json!({ key: value }));
        }
    }
    Ok((format!("({function})"), Source::High(json!({ name: { function: declared } }))))
}
