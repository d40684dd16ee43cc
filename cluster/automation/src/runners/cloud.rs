//! Turns a call of a `cloud.*` runner into the request for an operation on machines.
//!
//! A map file is rendered before the call is proposed. The log entry therefore names every machine,
//! and the state machine can check the caller's permission for each.

use super::arguments::Arguments;
use super::invalid;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::access::Grant;
use saltern_model::automation::runner::RunnerWork;
use saltern_model::cloud::map::parse_map;
use saltern_model::cloud::operation::{
    Apply, REQUEST_MACHINES_MAX, RequestError, UNCONFIRMED_MACHINES_MAX,
};
use saltern_model::cloud::{ENROL_WITHIN, MachineRequest};
use saltern_render::orchestrations::{CompileRequest, Rendered, Source};
use saltern_wire::cloud::{MachineSpec, parse_name};
use saltern_wire::fetch::Revisions;
use saltern_wire::files::{Environment, SaltUrl};
use saltern_wire::runner::RunnerCall;
use saltern_wire::runner::catalog::{Callee, Cloud, Work, classify};
use saltern_wire::{Map, MinionId, Value, cast};

/// The maximum size of `vm_overrides`, in bytes of JSON. Each machine of the call gets a copy.
const OVERRIDES_BYTES_MAX: usize = 16 * 1024;

/// A validated call of `cloud.map_run` whose map is in the state tree.
pub(crate) struct MapFileCall {
    path: String,
    saltenv: Environment,
    pillar: Map,
    /// The request, still without machines.
    options: Apply,
}

impl MapFileCall {
    /// Validates `call`. Returns `None` unless it is `cloud.map_run` with a `path`.
    ///
    /// Fails with `Invalid` if an argument is wrong.
    pub(crate) fn parse(call: &RunnerCall) -> Result<Option<Self>, ApiError> {
        let Ok(Callee::Builtin(runner, bound)) = classify(call) else { return Ok(None) };
        let arguments = Arguments::new(runner, bound);
        if runner.work != Work::Cloud(Cloud::MapRun)
            || arguments.either("path", "map_data")? != "path"
        {
            return Ok(None);
        }

        let url = arguments.text_or("path", "")?;
        let Some(SaltUrl { path, saltenv }) = SaltUrl::parse(&url) else {
            let advice = "publish the map in the state tree and give its salt:// URL, or run \
                          `saltern machine apply` with a local file";
            return Err(arguments.wrong("path", advice));
        };
        let saltenv = match saltenv {
            Some(name) => Environment::new(name).map_err(invalid)?,
            None => arguments.parsed("saltenv")?.unwrap_or_default(),
        };

        Ok(Some(Self {
            path: path.into(),
            saltenv,
            pillar: arguments.map("pillar")?,
            options: apply(&arguments, Vec::new())?,
        }))
    }

    /// Returns the request that renders the map at `revisions` for `caller`, who has the
    /// permissions `grant`.
    ///
    /// Fails with `Forbidden` if the caller may not start the runner.
    pub(crate) fn render_request(
        &self,
        caller: &str,
        grant: &Grant,
        revisions: Revisions,
    ) -> Result<CompileRequest, ApiError> {
        // The machines and the errors reveal parts of the state tree and of the masters' pillar.
        let allowed = grant.may_start_runner(caller, "cloud.map_run");
        allowed.map_err(|denied| ApiError::new(ApiErrorCode::Forbidden, denied.to_string()))?;

        Ok(CompileRequest {
            saltenv: self.saltenv.clone(),
            pillar: self.pillar.clone(),
            test: self.options.test,
            ..CompileRequest::new(Source::Map(self.path.clone()), revisions, grant.clone())
        })
    }

    /// Returns the work for the `rendered` map. Fails with `Invalid` if the map is wrong.
    pub(crate) fn plan(self, rendered: Rendered<Value>) -> Result<RunnerWork, ApiError> {
        let Self { path, options, .. } = self;
        let map = rendered.map_err(|errors| invalid(errors.join("\n")))?;

        let machines = parse_map(&map).map_err(|error| invalid(format!("{path}: {error}")))?;
        checked(MachineRequest::Apply(Apply { machines, ..options }))
    }
}

/// Returns the work of a call that needs no file. Fails with `Invalid` if an argument is wrong.
pub(super) fn plan(function: Cloud, arguments: &Arguments) -> Result<RunnerWork, ApiError> {
    checked(match function {
        Cloud::Profile => MachineRequest::Apply(apply(arguments, of_profile(arguments)?)?),
        Cloud::MapRun => MachineRequest::Apply(apply(arguments, of_map_data(arguments)?)?),
        Cloud::Destroy => MachineRequest::Destroy(names(arguments, "instances")?),
        Cloud::Action => {
            let names = names(arguments, arguments.either("instances", "instance")?)?;
            match arguments.text_or("func", "")?.as_str() {
                "start" => MachineRequest::Start(names),
                "stop" => MachineRequest::Stop(names),
                _ => return Err(arguments.wrong("func", "specify start or stop")),
            }
        }
        Cloud::Query => {
            if arguments.text_or("query_type", "list_nodes")? != "list_nodes" {
                return Err(arguments.wrong("query_type", "specify list_nodes, or leave it out"));
            }
            MachineRequest::Query
        }
    })
}

fn checked(request: MachineRequest) -> Result<RunnerWork, ApiError> {
    request.check().map_err(invalid)?;
    Ok(RunnerWork::Machines(Box::new(request)))
}

/// Returns the request to create `machines`, with the options in `arguments`.
fn apply(arguments: &Arguments, machines: Vec<MachineSpec>) -> Result<Apply, ApiError> {
    let wait_seconds = arguments.number("wait")?.unwrap_or(ENROL_WITHIN.as_secs());
    let limit = arguments.number("new_machines_max")?.map(cast::saturating::<usize>);
    Ok(Apply {
        machines,
        island: arguments.text("island")?,
        test: arguments.flag("test", false)?,
        serial: !arguments.flag("parallel", false)?,
        wait_ms: wait_seconds.saturating_mul(1000),
        new_machines_max: Some(limit.unwrap_or(UNCONFIRMED_MACHINES_MAX)),
    })
}

/// Returns the machines of a call of `cloud.profile`.
fn of_profile(arguments: &Arguments) -> Result<Vec<MachineSpec>, ApiError> {
    let profile = arguments.text_or(arguments.either("prof", "profile")?, "")?;
    let names = names(arguments, arguments.either("instances", "names")?)?;
    let overrides = arguments.map("vm_overrides")?;
    if serde_json::json!(overrides).to_string().len() > OVERRIDES_BYTES_MAX {
        return Err(arguments.wrong("vm_overrides", "move its large values into a profile"));
    }

    let machine = |name| MachineSpec {
        name,
        profile: profile.clone(),
        overrides: overrides.clone(),
        requires: Vec::new(),
    };
    Ok(names.into_iter().map(machine).collect())
}

/// Returns the machines of a call of `cloud.map_run` with `map_data`.
fn of_map_data(arguments: &Arguments) -> Result<Vec<MachineSpec>, ApiError> {
    if !arguments.map("pillar")?.is_empty() {
        return Err(arguments.wrong("pillar", "remove it, because map_data is not a template"));
    }
    if arguments.text("saltenv")?.is_some() {
        return Err(arguments.wrong("saltenv", "remove it, because map_data is not a file"));
    }
    let map = arguments.map("map_data")?.into();
    parse_map(&map).map_err(|error| invalid(format!("map_data: {error}")))
}

/// Returns the names of machines in `parameter`, which is a list or a text with commas. The
/// parameter `instance` is always one name.
fn names(arguments: &Arguments, parameter: &str) -> Result<Vec<MinionId>, ApiError> {
    let items = match parameter {
        "instance" => vec![arguments.text_or(parameter, "")?],
        _ => arguments.items(parameter)?,
    };
    let mut names = Vec::new();
    for name in &items {
        names.push(parse_name(name).map_err(invalid)?);
    }

    if names.len() > REQUEST_MACHINES_MAX {
        return Err(invalid(RequestError::Count(names.len())));
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Returns the request for the words of a command line, as JSON.
    fn request(line: &str) -> Result<Value, ApiError> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let call = RunnerCall::from_words(&words[0], &words[1..]).unwrap();
        MapFileCall::parse(&call)?;

        let callee = classify(&call).map_err(invalid)?;
        let Callee::Builtin(runner, bound) = callee else { panic!("{line} is left to Python") };
        let Work::Cloud(function) = runner.work else { panic!("{line} is another runner") };
        Ok(json!(plan(function, &Arguments::new(runner, bound))?)["Machines"].take())
    }

    #[test]
    fn creating_is_serial_limited_and_waits_by_default() {
        let expected = json!({"apply": {
            "machines": [{"name": "a", "profile": "small"}, {"name": "b", "profile": "small"}],
            "island": null, "test": false, "serial": true, "wait_ms": 900_000,
            "new_machines_max": 100,
        }});

        for line in [
            "cloud.profile small a,b",
            "cloud.profile profile=small names=[a,b]",
            r#"cloud.map_run map_data={"small":["a","b"]}"#,
        ] {
            assert_eq!(request(line).unwrap(), expected, "{line}");
        }
    }

    #[test]
    fn every_option_reaches_the_request() {
        let line = "cloud.profile small a vm_overrides={\"size\":\"xl\"} island=shop test=True \
                    parallel=True wait=2 new_machines_max=500";

        let expected = json!({"apply": {
            "machines": [{"name": "a", "profile": "small", "overrides": {"size": "xl"}}],
            "island": "shop", "test": true, "serial": false, "wait_ms": 2000,
            "new_machines_max": 500,
        }});
        assert_eq!(request(line).unwrap(), expected);
    }

    #[test]
    fn an_argument_that_cannot_be_obeyed_is_refused() {
        for (line, expected) in [
            ("cloud.profile small", "needs either instances or names"),
            ("cloud.profile small a,A", "named twice"),
            ("cloud.destroy web-*", "is not a host name"),
            (r#"cloud.destroy ["a,b"]"#, "is not a host name"),
            ("cloud.action stop instance=a,b", "is not a host name"),
            (r#"cloud.map_run map_data={"small":["a"]} saltenv=dev"#, "saltenv=dev; remove it"),
            ("cloud.action reboot instance=a", "func=reboot; specify start or stop"),
            ("cloud.query list_nodes_full", "specify list_nodes"),
            ("cloud.map_run /etc/salt/a.map", "give its salt:// URL"),
            ("cloud.map_run salt://a.map map_data={}", "needs either path or map_data"),
            ("cloud.map_run salt://a.map hard=True", "unexpected keyword argument 'hard'"),
            ("cloud.list_images", "is not supported"),
        ] {
            let message = request(line).expect_err(line).message;
            assert!(message.contains(expected), "{line}: {message}");
        }
    }
}
