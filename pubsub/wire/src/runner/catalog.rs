//! The table of the runner and wheel functions that are built into the masters.
//!
//! The command line, the API, templates, reactions and the reference all use this table. A name
//! that is not in it is either refused with a reason, or left to stock Salt's Python.

use super::{Client, Form, KeyChange, RunnerCall};
use crate::build_table::BuildTable;
use crate::catalog::{ANYTHING, Parameter, ParameterKind, text, usage, value};
use crate::function::{ArgumentParseError, Invocation};
use crate::limits::FUNCTION_NAME_BYTES_MAX;
use crate::{Map, Value, sensitive};

/// One built-in function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Runner {
    /// The name, as `module.function`.
    pub name: &'static str,
    /// The function's work, which also decides the permission that it needs.
    pub work: Work,
    /// The parameters, with Salt's names.
    pub parameters: &'static [Parameter],
    /// The number of leading parameters that may also be passed by position.
    pub positional: usize,
    /// A description for operators, which begins with a verb.
    pub summary: &'static str,
}

/// The work of a built-in function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Reads the replicated state or presence. It writes nothing to the log.
    Read(Read),
    /// Reads the file tree.
    ListFiles(FileList),
    /// Renders a minion's pillar.
    ShowPillar,
    /// Renders the pillar of each targeted minion.
    ShowPillars,
    /// Changes minion keys, in one log entry.
    Keys(KeyChange),
    /// Sends an event, in one log entry.
    SendEvent,
    /// Reads the sources of files again. Repeating this is harmless.
    UpdateFiles,
    /// Sends an HTTP request, at most once.
    Http,
    /// Waits, under the same rules as a call to the outside.
    Sleep,
    /// Starts an orchestration, whose states are given in this form.
    Orchestrate(Form),
    /// Renders an orchestration without running it. Repeating this is harmless.
    ShowOrchestration,
    /// Starts an operation on machines.
    Cloud(Cloud),
    /// Streams events. Only `salt-run` can call it.
    Stream,
}

/// A function of the module `cloud`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the rows of `RUNNERS` describe the variants")]
pub enum Cloud {
    Action,
    Destroy,
    MapRun,
    Profile,
    Query,
}

/// A function that reads the replicated state or presence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the rows of `RUNNERS` describe the variants")]
pub enum Read {
    Grains,
    AllMine,
    CompoundMatches,
    Mine,
    Members,
    Ring,
    Configuration,
    RunnerDocumentation,
    WheelDocumentation,
    Environments,
    ActiveJobs,
    JobSuccess,
    LastJob,
    Job,
    JobByJid,
    Jobs,
    Returns,
    Keys,
    KeysByState,
    Fingerprints,
    Up,
    Down,
    Status,
    Versions,
    Rules,
    SyncAll,
    Sync,
    Arguments,
}

/// The entries of the file tree that a function lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileList {
    /// The files.
    Files,
    /// The directories.
    Directories,
    /// The empty directories.
    EmptyDirectories,
    /// The symbolic links, with their targets.
    Links,
}

/// The implementation of a call.
#[derive(Debug, Clone, PartialEq)]
pub enum Callee {
    /// A built-in function, with the call's arguments by parameter name. Arguments that are `None`
    /// are left out.
    Builtin(&'static Runner, Map),
    /// A function that only Python can have: one of Salt's, or one from the tree's `_runners`.
    Python,
}

/// The reason why a runner or wheel function cannot be called.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The name is malformed, or is that of no wheel function.
    #[error("'{0}' is not available; run `salt-run --help` to list the supported runners")]
    Unknown(String),
    /// Salt has the function, but it cannot work here. The second field gives the alternative.
    #[error("the runner {0} is not supported: {1}")]
    Refused(String, &'static str),
    /// The function lacks the named argument.
    #[error("{0} is missing the argument {1}; pass it as {1}=VALUE")]
    Missing(&'static str, &'static str),
    /// The function has no parameters for the listed arguments.
    #[error("{0} does not accept {1}; run `salt-run --doc {0}` to see its arguments")]
    Unexpected(&'static str, String),
    /// The named argument was passed both by position and by name.
    #[error("{0} got the argument {1} twice; pass it either by position or by name")]
    Twice(&'static str, &'static str),
}

const TARGET: &[Parameter] = &[text("tgt").or("*"), text("tgt_type").or("glob")];
const MANAGE: &[Parameter] = &[
    text("tgt").or("*"),
    text("tgt_type").or("glob"),
    value("timeout").or("None"),
    value("gather_job_timeout").or("None"),
];
const SALTENV: &[Parameter] = &[text("saltenv").or("base")];
const JID: &[Parameter] = &[text("jid")];
const PAGED_JID: &[Parameter] = &[text("jid"), value("after").or("None")];
const MATCH: &[Parameter] = &[value("match")];
const ACCEPT: &[Parameter] =
    &[value("match"), value("include_rejected").or("False"), value("include_denied").or("False")];
const REJECT: &[Parameter] =
    &[value("match"), value("include_accepted").or("False"), value("include_denied").or("False")];
const FINGER: &[Parameter] = &[value("match"), text("hash_type").or("sha256")];
const JOB_SEARCH: &[Parameter] = &[
    text("search_function").or("None"),
    text("search_target").or("None"),
    text("start_time").or("None"),
    text("end_time").or("None"),
    value("count").or("10000"),
];
const HTTP: &[Parameter] = &[
    text("url"),
    text("method").or("GET"),
    value("params").or("None"),
    text("data").or("None"),
    value("header_dict").or("None"),
    value("header_list").or("None"),
    text("username").or("None"),
    text("password").or("None"),
    value("status").or("False"),
    value("headers").or("False"),
    value("text").or("False"),
    value("decode").or("False"),
    text("decode_type").or("auto"),
    value("raise_error").or("True"),
    value("verify_ssl").or("True"),
    value("timeout").or("30"),
];
const ORCHESTRATE: &[Parameter] = &[
    text("mods"),
    text("saltenv").or("base"),
    value("test").or("False"),
    value("exclude").or("None"),
    value("pillar").or("None"),
    text("pillarenv").or("None"),
    text("pillar_enc").or("None"),
    text("orchestration_jid").or("None"),
];
const ORCHESTRATE_HIGH: &[Parameter] = &[
    value("data"),
    value("test").or("False"),
    value("queue").or("False"),
    value("pillar").or("None"),
];
const ORCHESTRATE_SINGLE: &[Parameter] = &[
    text("fun"),
    text("name"),
    value("test").or("False"),
    value("queue").or("False"),
    value("pillar").or("None"),
    ANYTHING[1],
];
const SHOW_SLS: &[Parameter] = &[
    text("mods"),
    text("saltenv").or("base"),
    value("test").or("False"),
    value("queue").or("False"),
    value("pillar").or("None"),
    text("pillarenv").or("None"),
    text("pillar_enc").or("None"),
];
const CLOUD_ACTION: &[Parameter] =
    &[text("func"), value("instances").or("None"), text("instance").or("None")];
const CLOUD_MAP_RUN: &[Parameter] = &[
    text("path").or("None"),
    value("map_data").or("None"),
    text("saltenv").or("base"),
    value("pillar").or("None"),
    text("island").or("None"),
    value("parallel").or("False"),
    value("wait").or("900"),
    value("new_machines_max").or("100"),
    value("test").or("False"),
];
const CLOUD_PROFILE: &[Parameter] = &[
    text("prof").or("None"),
    value("instances").or("None"),
    text("profile").or("None"),
    value("names").or("None"),
    value("vm_overrides").or("None"),
    text("island").or("None"),
    value("parallel").or("False"),
    value("wait").or("900"),
    value("new_machines_max").or("100"),
    value("test").or("False"),
];

const AS_ORCHESTRATE: &str = "do the same as state.orchestrate";
const UP: &str = "list the connected minions";
const DOWN: &str = "list the disconnected minions";
const SYNC: &str = "do nothing, because each Python runner loads the tree's current modules";

/// Every built-in function, sorted by name. Those of the modules `config`, `key` and `minions` are
/// also wheel functions.
pub const RUNNERS: BuildTable<Runner> = BuildTable::new("the table of runners", ROWS);

/// The rows of [`RUNNERS`].
const ROWS: &[Runner] = &[
    read("cache.grains", Read::Grains, TARGET, "show the grains that minions last reported"),
    read("cache.mine", Read::AllMine, TARGET, "show everything that minions published to the mine"),
    row("cache.pillar", Work::ShowPillars, TARGET, "show minions' pillar, with secrets masked"),
    row("cloud.action", Work::Cloud(Cloud::Action), CLOUD_ACTION, "start or stop machines")
        .with_positional(1),
    row(
        "cloud.destroy",
        Work::Cloud(Cloud::Destroy),
        &[value("instances")],
        "destroy machines, and delete their keys",
    ),
    row(
        "cloud.map_run",
        Work::Cloud(Cloud::MapRun),
        CLOUD_MAP_RUN,
        "create the missing machines of a map",
    )
    .with_positional(1),
    row(
        "cloud.profile",
        Work::Cloud(Cloud::Profile),
        CLOUD_PROFILE,
        "create machines from a profile",
    )
    .with_positional(2),
    row(
        "cloud.query",
        Work::Cloud(Cloud::Query),
        &[text("query_type").or("list_nodes")],
        "ask the providers about the cluster's machines",
    ),
    read("cluster.members", Read::Members, &[], "show the leader and the voters"),
    read("cluster.ring_info", Read::Ring, &[], "list the masters (Saltern has no hash ring)"),
    read(
        "config.values",
        Read::Configuration,
        &[],
        "show the few settings that clients of salt-api read, such as the node groups",
    ),
    read("doc.runner", Read::RunnerDocumentation, &[], "describe the built-in runners"),
    read("doc.wheel", Read::WheelDocumentation, &[], "describe the wheel functions"),
    row("event.send", Work::SendEvent, &[text("tag"), value("data").or("{}")], "send an event"),
    files("fileserver.dir_list", FileList::Directories, "list the directories of an environment"),
    files(
        "fileserver.empty_dir_list",
        FileList::EmptyDirectories,
        "list the empty directories of an environment",
    ),
    read("fileserver.envs", Read::Environments, &[], "list the environments"),
    files("fileserver.file_list", FileList::Files, "list the files of an environment"),
    files(
        "fileserver.symlink_list",
        FileList::Links,
        "list the symbolic links and their targets, except for broken links",
    ),
    row(
        "fileserver.update",
        Work::UpdateFiles,
        &[text("backend").or("None")],
        "fetch the Git remotes and reread the watched directories now, for all backends",
    ),
    row("git_pillar.update", Work::UpdateFiles, &[], "do the same as fileserver.update"),
    row("http.query", Work::Http, HTTP, "send an HTTP request from the leader, at most once")
        .with_positional(1),
    read(
        "jobs.active",
        Read::ActiveJobs,
        &[],
        "list the jobs that are still waiting for minions to return",
    ),
    read("jobs.exit_success", Read::JobSuccess, JID, "show whether a job succeeded on each minion"),
    read(
        "jobs.last_run",
        Read::LastJob,
        &[text("function").or("*")],
        "show the newest job with its returns",
    ),
    read("jobs.list_job", Read::Job, PAGED_JID, "show a job with its returns").with_positional(1),
    read("jobs.list_jobs", Read::Jobs, JOB_SEARCH, "list jobs, oldest first").with_positional(0),
    read(
        "jobs.lookup_jid",
        Read::Returns,
        PAGED_JID,
        "show the returns of a job, or the result of a runner call",
    )
    .with_positional(1),
    read("jobs.print_job", Read::JobByJid, PAGED_JID, "show a job with its returns, by job id")
        .with_positional(1),
    row("key.accept", Work::Keys(KeyChange::Accept), ACCEPT, "accept the matching pending keys"),
    row("key.delete", Work::Keys(KeyChange::Delete), MATCH, "delete the matching keys"),
    read("key.finger", Read::Fingerprints, FINGER, "show the fingerprints of the matching keys"),
    read("key.glob_match", Read::Keys, MATCH, "list the matching keys by state"),
    read(
        "key.list",
        Read::KeysByState,
        &[text("match")],
        "list the keys in one state: accepted, unaccepted, rejected, denied or all",
    ),
    read("key.list_all", Read::KeysByState, &[], "list all keys by state"),
    read("key.name_match", Read::Keys, MATCH, "do the same as key.glob_match"),
    row("key.reject", Work::Keys(KeyChange::Reject), REJECT, "reject the matching pending keys"),
    read("manage.alived", Read::Up, MANAGE, UP),
    read("manage.down", Read::Down, MANAGE, DOWN),
    read("manage.joined", Read::Up, MANAGE, UP),
    read("manage.list_not_state", Read::Down, MANAGE, DOWN),
    read("manage.list_state", Read::Up, MANAGE, UP),
    read("manage.not_alived", Read::Down, MANAGE, DOWN),
    read("manage.not_joined", Read::Down, MANAGE, DOWN),
    read("manage.not_present", Read::Down, MANAGE, DOWN),
    read("manage.present", Read::Up, MANAGE, UP),
    read("manage.status", Read::Status, MANAGE, "list the connected and the disconnected minions"),
    read("manage.up", Read::Up, MANAGE, UP),
    read("manage.versions", Read::Versions, MANAGE, "show the version of each minion"),
    read(
        "match.compound_matches",
        Read::CompoundMatches,
        &[text("expr"), text("minion_id")],
        "show whether a compound target matches a minion",
    ),
    read(
        "mine.get",
        Read::Mine,
        &[text("tgt"), text("fun"), text("tgt_type").or("glob")],
        "show the values that minions published to the mine",
    ),
    read("minions.connected", Read::Up, &[], UP),
    row(
        "pillar.show_pillar",
        Work::ShowPillar,
        &[text("minion"), text("pillarenv").or("None")],
        "show a minion's pillar, with secrets masked",
    )
    .with_positional(1),
    read("reactor.list", Read::Rules, &[], "list the reactor's tags with their files"),
    read("saltutil.sync_all", Read::SyncAll, SALTENV, SYNC),
    read("saltutil.sync_modules", Read::Sync, SALTENV, SYNC),
    read("saltutil.sync_returners", Read::Sync, SALTENV, SYNC),
    read("saltutil.sync_runners", Read::Sync, SALTENV, SYNC),
    read("saltutil.sync_utils", Read::Sync, SALTENV, SYNC),
    row(
        "state.event",
        Work::Stream,
        &[
            text("tagmatch").or("*"),
            value("count").or("-1"),
            value("quiet").or("False"),
            value("pretty").or("False"),
        ],
        "print events as they happen",
    ),
    row("state.orch", Work::Orchestrate(Form::Sls), ORCHESTRATE, AS_ORCHESTRATE),
    row(
        "state.orch_show_sls",
        Work::ShowOrchestration,
        SHOW_SLS,
        "do the same as state.orchestrate_show_sls",
    ),
    row(
        "state.orchestrate",
        Work::Orchestrate(Form::Sls),
        ORCHESTRATE,
        "run the orchestration in SLS files (pillar_enc and orchestration_jid are refused)",
    ),
    row(
        "state.orchestrate_high",
        Work::Orchestrate(Form::High),
        ORCHESTRATE_HIGH,
        "run the orchestration in high data",
    ),
    row(
        "state.orchestrate_show_sls",
        Work::ShowOrchestration,
        SHOW_SLS,
        "show the states of an orchestration without running them",
    ),
    row(
        "state.orchestrate_single",
        Work::Orchestrate(Form::Single),
        ORCHESTRATE_SINGLE,
        "run one state as an orchestration",
    )
    .with_positional(5),
    row("state.sls", Work::Orchestrate(Form::Sls), ORCHESTRATE, AS_ORCHESTRATE),
    read("test.arg", Read::Arguments, ANYTHING, "return the arguments"),
    read("test.raw_arg", Read::Arguments, ANYTHING, "return the arguments"),
    row("test.sleep", Work::Sleep, &[value("s_time").or("10")], "wait on the leader, in seconds"),
];

/// Salt's functions that cannot work here, each with the alternative. An entry that ends with a dot
/// covers the functions of a module that are not built in. The first match counts.
///
/// Stock Salt could load most of them, but they would work on the files of a Salt master that does
/// not exist, and report success.
pub const REFUSED: &[(&str, &str)] = &[
    ("state.apply", "it is a function of minions, so give it a target, or use state.orchestrate"),
    ("state.highstate", "it is a function of minions, so give it a target"),
    ("state.graph", "run state.orchestrate_show_sls, or state.show_lowstate on a minion"),
    ("state.graph_highstate", "run state.show_lowstate on a minion"),
    ("state.", "use `saltern orchestration pause`, `resume` and `kill`"),
    ("salt.execute", "open the job with `salt`, or with a `local` reaction"),
    ("mine.", "run the function on the minions, with `salt` or a `local` reaction"),
    ("survey.", "run the function with `salt`, and compare the returns"),
    ("batch.", "use `saltern job show`, `saltern job pause` and `saltern job kill`"),
    ("reactor.", "change the rules with `saltern automation push`"),
    ("cache.", "the masters keep their caches current; remove the call"),
    ("fileserver.", "the masters have no locks or caches to clear; use fileserver.update"),
    (
        "saltutil.",
        "masters load _runners, _returners, _modules and _utils by themselves; remove the call",
    ),
    ("jobs.", "use `saltern job list` and `saltern job show`"),
    ("manage.", "use `saltern minion list` and `saltern key`"),
    ("key.", "minions generate their own keys; use `saltern key` or `saltern enrolment`"),
    ("pillar.", "use `saltern pillar explain`"),
    ("cloud.create", "define a profile, and call cloud.profile with vm_overrides"),
    ("cloud.", "use cloud.query for the cluster's machines, and the provider's tools for the rest"),
    ("cluster.", "use `saltern cluster`"),
    ("auth.", "use `saltern token`"),
    ("config.", "use `saltern config get`"),
    ("doc.", "use `salt-run --doc` or `salt --doc`"),
    ("match.", "target the minion with the function of the same name"),
    ("pki.", "the masters keep keys in the cluster state; use `saltern key`"),
    ("queue.", "a queue on one master's disk would be lost at a failover; send events instead"),
    ("net.", "Saltern has no proxy minions; read the mine with mine.get"),
    ("resource.", "Saltern has no resources; target minions instead"),
    ("ssh.", "masters start no ssh; make the hosts minions with `saltern ssh attach`"),
    ("winrepo.", "Saltern has no Windows minions; remove the call"),
];

const fn row(
    name: &'static str,
    work: Work,
    parameters: &'static [Parameter],
    summary: &'static str,
) -> Runner {
    Runner { name, work, parameters, positional: parameters.len(), summary }
}

const fn read(
    name: &'static str,
    read: Read,
    parameters: &'static [Parameter],
    summary: &'static str,
) -> Runner {
    row(name, Work::Read(read), parameters, summary)
}

const fn files(name: &'static str, list: FileList, summary: &'static str) -> Runner {
    row(name, Work::ListFiles(list), SALTENV, summary)
}

impl Work {
    /// Returns whether the function only reads, so that a template may call it.
    pub fn only_reads(self) -> bool {
        matches!(self, Self::Read(_) | Self::ListFiles(_) | Self::ShowPillar | Self::ShowPillars)
    }
}

impl Runner {
    /// Returns the built-in function `name`, or `None` if there is none.
    pub fn find(name: &str) -> Option<&'static Self> {
        RUNNERS.iter().find(|runner| runner.name == name)
    }

    /// Returns whether the function is also a wheel function.
    pub fn is_wheel(&self) -> bool {
        ["config.", "key.", "minions."].iter().any(|module| self.name.starts_with(module))
    }

    /// Returns the function's summary and signature, indented like a Python docstring.
    pub fn documentation(&self) -> String {
        format!("    {}\n\n    {}", self.summary, usage(self.name, self.parameters))
    }

    const fn with_positional(self, positional: usize) -> Self {
        Self { positional, ..self }
    }

    /// Returns the arguments of `call` by parameter name.
    fn bind(&self, call: &RunnerCall) -> Result<Map, CallError> {
        if self.parameters == ANYTHING {
            let arguments = ("args".to_owned(), Value::from(call.arguments.clone()));
            let keywords = ("kwargs".to_owned(), Value::from(call.keywords.clone()));
            return Ok(Map::from_iter([arguments, keywords]));
        }

        let takes_any = self.parameters.iter().any(|each| each.form == ParameterKind::Keywords);
        let is_known =
            |name: &&String| takes_any || self.parameters.iter().any(|known| known.name == *name);
        let extra = call.arguments.iter().skip(self.positional);
        let unexpected: Vec<String> = extra
            .map(|extra| extra.as_str().map_or_else(|| extra.to_string(), str::to_owned))
            .chain(call.keywords.keys().filter(|name| !is_known(name)).cloned())
            .collect();
        if !unexpected.is_empty() {
            return Err(CallError::Unexpected(self.name, excerpt(&unexpected.join(", "))));
        }

        let mut bound = call.keywords.clone();
        for (parameter, argument) in self.parameters.iter().zip(&call.arguments) {
            if bound.insert(parameter.name.into(), argument.clone()).is_some() {
                return Err(CallError::Twice(self.name, parameter.name));
            }
        }
        bound.retain(|_, argument| !argument.is_null());

        let is_missing = |parameter: &&Parameter| {
            parameter.form == ParameterKind::Required && !bound.contains_key(parameter.name)
        };
        match self.parameters.iter().find(is_missing) {
            Some(missing) => Err(CallError::Missing(self.name, missing.name)),
            None => Ok(bound),
        }
    }
}

/// Returns the implementation of `call`.
///
/// Fails if the function is refused, or if the arguments do not fit a built-in function.
pub fn classify(call: &RunnerCall) -> Result<Callee, CallError> {
    let name = call.function.as_str();
    let is_wheel = call.client == Client::Wheel;
    if let Some(runner) = Runner::find(name).filter(|runner| !is_wheel || runner.is_wheel()) {
        return Ok(Callee::Builtin(runner, runner.bind(call)?));
    }

    let is_word = |word: &str| {
        word.starts_with(|first: char| first.is_ascii_alphabetic())
            && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let is_well_formed = name.len() <= FUNCTION_NAME_BYTES_MAX
        && name.split_once('.').is_some_and(|(module, rest)| is_word(module) && is_word(rest));
    if !is_well_formed || (is_wheel && !name.starts_with("key.")) {
        return Err(CallError::Unknown(excerpt(name)));
    }

    let covers = |entry: &str| entry == name || (entry.ends_with('.') && name.starts_with(entry));
    match REFUSED.iter().find(|(entry, _)| covers(entry)) {
        Some((_, instead)) => Err(CallError::Refused(name.into(), instead)),
        None => Ok(Callee::Python),
    }
}

impl RunnerCall {
    /// Parses the words of a command line. A `name` that begins with `wheel.` selects that client.
    ///
    /// Fails if a keyword argument is repeated or a value cannot be parsed.
    pub fn from_words(name: &str, words: &[String]) -> Result<Self, ArgumentParseError> {
        let (client, function) = match name.strip_prefix("wheel.") {
            Some(function) => (Client::Wheel, function),
            None => (Client::Runner, name),
        };

        // With `**kwargs`, an unknown `NAME=VALUE` stays a keyword, which is then refused by name.
        let known = Runner::find(function).map_or(ANYTHING, |runner| runner.parameters);
        let parameters = [known, &ANYTHING[1..]].concat();
        let Invocation { function, arguments, keywords } =
            Invocation::from_words_with_parameters(function, &parameters, words)?;
        Ok(Self { client, function, arguments, keywords })
    }

    /// Returns the function's name with its client, such as `runner.http.query`.
    pub fn name(&self) -> String {
        match self.client {
            Client::Runner => format!("runner.{}", self.function),
            Client::Wheel => format!("wheel.{}", self.function),
        }
    }

    /// Returns the masked arguments as Salt's `fun_args`: the positional ones, followed by a map of
    /// the keyword arguments if there are any.
    pub fn public_arguments(&self) -> Vec<Value> {
        let Self { mut arguments, mut keywords, .. } = self.clone();
        sensitive::mask(&mut arguments, &mut keywords);
        if !keywords.is_empty() {
            arguments.push(keywords.into());
        }
        arguments
    }
}

/// Returns the start of a caller's input, for an error message.
fn excerpt(text: &str) -> String {
    text.chars().take(200).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn call(line: &str) -> RunnerCall {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        RunnerCall::from_words(&words[0], &words[1..]).expect("valid words")
    }

    #[test]
    fn the_table_is_sorted_and_has_no_name_twice() {
        assert!(ROWS.is_sorted_by(|one, next| one.name < next.name));
    }

    #[test]
    fn arguments_are_bound_by_position_and_by_name() {
        let callee = classify(&call("wheel.key.accept web-* include_rejected=True"));

        let Ok(Callee::Builtin(runner, arguments)) = callee else { panic!("{callee:?}") };
        assert_eq!(runner.work, Work::Keys(KeyChange::Accept));
        assert_eq!(Value::from(arguments), json!({"match": "web-*", "include_rejected": true}));
    }

    #[test]
    fn other_runners_are_left_to_python() {
        assert_eq!(classify(&call("salt.cmd test.ping")), Ok(Callee::Python));
    }

    #[test]
    fn a_call_that_cannot_work_is_refused_by_name() {
        for (line, message) in [
            ("nodot", "'nodot' is not available; run `salt-run --help`"),
            ("wheel.manage.up", "'manage.up' is not available"),
            ("state.soft_kill 1", "state.soft_kill is not supported: use `saltern orchestration"),
            ("state.apply", "it is a function of minions, so give it a target"),
            ("wheel.key.gen_accept a", "minions generate their own keys"),
            ("mine.get *", "mine.get is missing the argument fun"),
            ("manage.down removekeys=True", "manage.down does not accept removekeys"),
            ("jobs.list_jobs 1 2", "does not accept 1, 2"),
            ("http.query http://a/ url=http://b/", "got the argument url twice; pass it either"),
        ] {
            let error = classify(&call(line)).expect_err(line).to_string();
            assert!(error.contains(message), "{line}: {error}");
        }
    }
}
