//! The table of the runner and wheel functions that are built into the masters.
//!
//! The command line, the API, templates, reactions and the reference all use this table. A name
//! that is not in it is either refused with a reason, or left to stock Salt's Python.

use super::{Client, Control, Form, KeyChange, RunnerCall};
use crate::build_table::BuildTable;
use crate::catalog::{ANYTHING, Parameter, ParameterKind, text, usage, value};
use crate::function::{ArgumentParseError, Invocation, WordRule, items_of};
use crate::limits::FUNCTION_NAME_BYTES_MAX;
use crate::{Map, Value, sensitive};

/// One built-in function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Runner {
    /// The name, as `module.function`.
    pub name: &'static str,
    /// The function's work, which also decides the permission that it needs.
    pub work: Work,
    /// Salt's parameters in Salt's order, followed by those that only Saltern has.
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
    /// Lists the custom modules in the file tree.
    ListModules,
    /// Generates a key pair. The result is never stored.
    GenerateKey,
    /// Reads the pillar tree. The result is never stored.
    ReadPillarFiles(PillarFiles),
    /// Renders the pillar's top files for a minion.
    ShowTop,
    /// Renders a minion's pillar.
    ShowPillar,
    /// Renders the pillar of each targeted minion.
    ShowPillars,
    /// Changes minion keys, in one log entry.
    Keys(KeyChange),
    /// Deletes the keys of the disconnected minions, in one log entry.
    DeleteDown,
    /// Generates a key pair, and accepts its public half in one log entry. The private half is
    /// never stored.
    AcceptNewKey,
    /// Publishes a revision of the pillar tree with one changed file. The call is never stored.
    WritePillar,
    /// Pauses, resumes or ends an orchestration, in one log entry.
    Control(Control),
    /// Deletes values of the mine, in one log entry.
    ClearMine,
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
    NewestJobs,
    Returns,
    Keys,
    KeysByState,
    Fingerprints,
    PublicKeys,
    MasterFingerprint,
    MasterKey,
    Up,
    Down,
    Status,
    Versions,
    Rules,
    Clear(Cache),
    Arguments,
    Error,
    Metasyntactic,
    Print,
}

/// A cache or a kind of lock of Salt's master. The masters have none of them, so a function that
/// clears one only returns what Salt returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cache {
    /// The grains or the pillar of the targeted minions.
    MinionData,
    /// The rendered pillars.
    Pillars,
    /// The files of the file server's backends.
    Files,
    /// The lists of files.
    FileLists,
    /// The locks of the file server's backends.
    Locks,
    /// The locks of Git remotes.
    GitLocks,
}

/// A function of the module `pillar_roots`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the rows of `RUNNERS` describe the variants")]
pub enum PillarFiles {
    Find,
    Read,
    ListEnvironment,
    ListRoots,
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
    /// or have no effect are left out.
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
    #[error("Passed invalid arguments: {0} is missing the argument {1}; pass it as {1}=VALUE")]
    Missing(&'static str, &'static str),
    /// The function has no parameters for the listed positional arguments.
    #[error(
        "Passed invalid arguments: {0} does not accept {1}; run `salt-run --doc {0}` to see its \
         arguments"
    )]
    Unexpected(&'static str, String),
    /// The function has no parameter with the name of a keyword argument.
    #[error(
        "Passed invalid arguments: {function}() got an unexpected keyword argument '{keyword}'; \
         run `salt-run --doc {runner}` to see its arguments"
    )]
    UnknownKeyword {
        /// The name of the runner, as `module.function`.
        runner: &'static str,
        /// The name without its module, as in Salt's message.
        function: &'static str,
        /// The first unknown keyword.
        keyword: String,
    },
    /// The function accepts only the default of the named argument. The third field gives the
    /// alternative.
    #[error("{0} does not support the argument {1}; {2}")]
    Unsupported(&'static str, &'static str, &'static str),
    /// The named argument was passed both by position and by name.
    #[error(
        "Passed invalid arguments: {0} got the argument {1} twice; pass it either by position or \
         by name"
    )]
    Twice(&'static str, &'static str),
}

const TGT: Parameter = text("tgt").or("*");
const TGT_TYPE: Parameter = text("tgt_type").or("glob");
const KWARGS: Parameter = ANYTHING[1];
const MINION: Parameter = text("minion").or("*");
const TIMEOUT: Parameter = value("timeout").or("None");
const GATHER_JOB_TIMEOUT: Parameter = value("gather_job_timeout").or("None");
const OUTPUT: Parameter = value("output").or("True").ignored();
const SALTENV: Parameter = text("saltenv").or("base");
const BACKEND: Parameter = value("backend").or("None");
const EXT_SOURCE: Parameter = text("ext_source").or("None").refused();
const OUTPUTTER: Parameter = text("outputter").or("None");
const DISPLAY_PROGRESS: Parameter = value("display_progress").or("False").ignored();
const AFTER: Parameter = value("after").or("None");
const REMOTE: Parameter = text("remote").or("None").ignored();
const QUEUE: Parameter = value("queue").or("False").refused();
const PILLAR_ENC: Parameter = text("pillar_enc").or("None").refused();
const ORCHESTRATION_JID: Parameter = text("orchestration_jid").or("None").refused();
const OPTS: Parameter = value("opts").or("None").refused();

const TARGET: &[Parameter] = &[TGT, TGT_TYPE];
const CLEARED_TARGET: &[Parameter] = &[text("tgt").or("None"), TGT_TYPE];
const MANAGE_UP: &[Parameter] = &[TGT, TGT_TYPE, TIMEOUT, GATHER_JOB_TIMEOUT];
const MANAGE_DOWN: &[Parameter] =
    &[value("removekeys").or("False"), TGT, TGT_TYPE, TIMEOUT, GATHER_JOB_TIMEOUT];
const MANAGE_STATUS: &[Parameter] = &[OUTPUT, TGT, TGT_TYPE, TIMEOUT, GATHER_JOB_TIMEOUT];
const PRESENT: &[Parameter] =
    &[value("subset").or("None"), value("show_ip").or("False"), TGT, TGT_TYPE];
const NOT_PRESENT: &[Parameter] =
    &[value("subset").or("None"), value("show_ip").or("False").ignored(), TGT, TGT_TYPE];
const FILE_LIST: &[Parameter] = &[SALTENV, BACKEND];
const PILLAR_FILE: &[Parameter] = &[text("path"), SALTENV];
const SYNC: &[Parameter] =
    &[SALTENV, value("extmod_whitelist").or("None"), value("extmod_blacklist").or("None")];
const LOOKUP_JID: &[Parameter] = &[
    text("jid"),
    EXT_SOURCE,
    value("returned").or("True"),
    value("missing").or("False"),
    DISPLAY_PROGRESS,
    AFTER,
];
const LAST_RUN: &[Parameter] = &[
    EXT_SOURCE,
    OUTPUTTER.ignored(),
    value("metadata").or("None").refused(),
    text("function").or("None"),
    text("target").or("None"),
    DISPLAY_PROGRESS,
];
const MATCH: &[Parameter] = &[value("match")];
const ACCEPT: &[Parameter] =
    &[value("match"), value("include_rejected").or("False"), value("include_denied").or("False")];
const REJECT: &[Parameter] =
    &[value("match"), value("include_accepted").or("False"), value("include_denied").or("False")];
const FINGER: &[Parameter] = &[value("match"), text("hash_type").or("sha256")];
const JOB_SEARCH: &[Parameter] = &[
    EXT_SOURCE,
    OUTPUTTER,
    value("search_metadata").or("None").refused(),
    text("search_function").or("None"),
    text("search_target").or("None"),
    text("start_time").or("None"),
    text("end_time").or("None"),
    DISPLAY_PROGRESS,
    value("count").or("10000"),
];
const HTTP: &[Parameter] = &[
    text("url"),
    OUTPUT,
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
    PILLAR_ENC,
    ORCHESTRATION_JID,
];
const ORCHESTRATE_HIGH: &[Parameter] =
    &[value("data"), value("test").or("False"), QUEUE, value("pillar").or("None")];
const ORCHESTRATE_SINGLE: &[Parameter] = &[
    text("fun"),
    text("name"),
    value("test").or("False"),
    QUEUE,
    value("pillar").or("None"),
    PILLAR_ENC,
    ORCHESTRATION_JID,
    KWARGS,
];
const SHOW_SLS: &[Parameter] = &[
    text("mods"),
    text("saltenv").or("base"),
    value("test").or("False"),
    QUEUE,
    value("pillar").or("None"),
    text("pillarenv").or("None"),
    PILLAR_ENC,
];
const AT_STATE: &[Parameter] = &[text("jid"), text("state_id").or("None")];
const PAUSE: &[Parameter] =
    &[text("jid"), text("state_id").or("None"), value("duration").or("None")];
const CLOUD_ACTION: &[Parameter] = &[
    text("func"),
    text("cloudmap").or("None").refused(),
    value("instances").or("None"),
    text("provider").or("None").refused(),
    text("instance").or("None"),
    OPTS,
];
const CLOUD_MAP_RUN: &[Parameter] = &[
    text("path").or("None"),
    OPTS,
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
    OPTS,
    text("profile").or("None"),
    value("names").or("None"),
    value("vm_overrides").or("None"),
    text("island").or("None"),
    value("parallel").or("False"),
    value("wait").or("900"),
    value("new_machines_max").or("100"),
    value("test").or("False"),
];

const EXECUTE: &[Parameter] = &[
    text("tgt"),
    text("fun"),
    value("arg").or("()"),
    TIMEOUT,
    TGT_TYPE,
    text("ret").or("''"),
    text("jid").or("''").refused(),
    value("kwarg").or("None"),
    value("full_return").or("False"),
];

/// Lists the parameters of a runner that starts a rollout: its own, and then the options of
/// `saltern apply --waves`. An option that is `None` has the same default as in that command.
macro_rules! with_rollout_options {
    ($($own:expr),* $(,)?) => {
        &[
            $($own,)*
            value("waves").or("None"),
            text("budget").or("None"),
            text("batch").or("None"),
            text("healthy_for").or("None"),
            text("soak").or("None"),
            text("offline_limit").or("None"),
            text("time_limit").or("None"),
            text("confirm_within").or("None"),
            value("undo_on_failure").or("False"),
            text("check").or("None"),
            value("approve").or("False"),
            text("window").or("None"),
            value("dry_run").or("False"),
            text("plan_timeout").or("15m"),
        ]
    };
}

const PATCH_ROLLOUT: &[Parameter] = with_rollout_options![
    text("tgt"),
    TGT_TYPE,
    value("security").or("False"),
    value("all").or("False"),
    value("packages").or("None"),
    text("reboot").or("never"),
];
const STATE_ROLLOUT: &[Parameter] = with_rollout_options![
    text("tgt"),
    value("mods").or("None"),
    TGT_TYPE,
    value("exclude").or("None"),
    text("saltenv").or("None"),
    text("pillarenv").or("None"),
    value("pillar").or("None"),
    value("failhard").or("None"),
    text("back_to").or("None"),
    value("no_rollback").or("False"),
];

/// The runner that plans package updates, and rolls them out.
pub const PATCH_RUN: &str = "patch.run";

/// The runner that plans states, and rolls them out.
pub const ROLLOUT_RUN: &str = "rollout.run";

/// The runner that calls an execution function. It is not built in, because Python runs it unless
/// the cluster has an orchestration minion.
pub const SALT_CMD: &str = "salt.cmd";

const AS_ORCHESTRATE: &str = "do the same as state.orchestrate";
const UP: &str = "list the connected minions";
const DOWN: &str = "list the disconnected minions";
const NO_CACHE: &str = "do nothing, because the masters keep their caches current";
const NO_LOCKS: &str = "do nothing, because the masters leave no locks behind";

/// Every built-in function, sorted by name. Those of the modules `config`, `error`, `key`,
/// `minions` and `pillar_roots` are also wheel functions.
pub const RUNNERS: BuildTable<Runner> = BuildTable::new("the table of runners", ROWS);

/// The form of `manage.down` that `removekeys` selects. Its row in [`RUNNERS`] only reads.
pub const DELETE_DOWN: Runner = row(
    "manage.down",
    Work::DeleteDown,
    MANAGE_DOWN,
    "with removekeys=True, list the disconnected minions and delete their keys",
);

/// The rows of [`RUNNERS`].
const ROWS: &[Runner] = &[
    row("cache.clear_all", Work::ClearMine, CLEARED_TARGET, "do the same as cache.clear_mine"),
    clear(
        "cache.clear_git_lock",
        Cache::GitLocks,
        &[text("role"), REMOTE, value("type").or("None").ignored()],
        NO_LOCKS,
    )
    .with_positional(2),
    clear("cache.clear_grains", Cache::MinionData, CLEARED_TARGET, NO_CACHE),
    row(
        "cache.clear_mine",
        Work::ClearMine,
        CLEARED_TARGET,
        "delete minions' mine values, until they publish them again",
    ),
    row(
        "cache.clear_mine_func",
        Work::ClearMine,
        &[text("tgt").or("None"), TGT_TYPE, text("clear_mine_func_flag").or("None")],
        "delete minions' mine values of one function, until they publish them again",
    ),
    clear("cache.clear_pillar", Cache::MinionData, CLEARED_TARGET, NO_CACHE),
    read("cache.grains", Read::Grains, TARGET, "show the grains that minions last reported"),
    read("cache.mine", Read::AllMine, TARGET, "show everything that minions published to the mine"),
    row("cache.pillar", Work::ShowPillars, TARGET, "show minions' pillar, with secrets masked"),
    row("cloud.action", Work::Cloud(Cloud::Action), CLOUD_ACTION, "start or stop machines"),
    row(
        "cloud.destroy",
        Work::Cloud(Cloud::Destroy),
        &[value("instances"), OPTS],
        "destroy machines, and delete their keys",
    ),
    row(
        "cloud.map_run",
        Work::Cloud(Cloud::MapRun),
        CLOUD_MAP_RUN,
        "create the missing machines of a map",
    )
    .with_positional(2),
    row(
        "cloud.profile",
        Work::Cloud(Cloud::Profile),
        CLOUD_PROFILE,
        "create machines from a profile",
    )
    .with_positional(3),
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
    read(
        "error.error",
        Read::Error,
        &[text("name").or("None"), text("message").or("''")],
        "fail with a message, in order to test a client",
    ),
    row("event.send", Work::SendEvent, &[text("tag"), value("data").or("{}")], "send an event"),
    clear("fileserver.clear_cache", Cache::Files, &[BACKEND.ignored()], NO_CACHE),
    clear(
        "fileserver.clear_file_list_cache",
        Cache::FileLists,
        &[value("saltenv").or("None"), BACKEND],
        "list the environments of each backend, whose lists of files are always current",
    ),
    clear("fileserver.clear_lock", Cache::Locks, &[BACKEND.ignored(), REMOTE], NO_LOCKS),
    files("fileserver.dir_list", FileList::Directories, "list the directories of an environment"),
    files(
        "fileserver.empty_dir_list",
        FileList::EmptyDirectories,
        "list the empty directories of an environment",
    ),
    read(
        "fileserver.envs",
        Read::Environments,
        &[BACKEND, value("sources").or("False")],
        "list the environments",
    ),
    files("fileserver.file_list", FileList::Files, "list the files of an environment"),
    files(
        "fileserver.symlink_list",
        FileList::Links,
        "list the symbolic links and their targets, except for broken links",
    ),
    row(
        "fileserver.update",
        Work::UpdateFiles,
        &[BACKEND.ignored(), value("remotes").or("None").ignored()],
        "fetch the Git remotes and reread the watched directories now, for all backends",
    )
    .with_positional(1),
    row(
        "git_pillar.update",
        Work::UpdateFiles,
        &[text("branch").or("None").ignored(), text("repo").or("None").ignored()],
        "do the same as fileserver.update",
    ),
    row("http.query", Work::Http, HTTP, "send an HTTP request from the leader, at most once")
        .with_positional(2),
    read(
        "jobs.active",
        Read::ActiveJobs,
        &[DISPLAY_PROGRESS],
        "list the jobs that are still waiting for minions to return",
    ),
    read(
        "jobs.exit_success",
        Read::JobSuccess,
        &[text("jid"), EXT_SOURCE],
        "show whether a job succeeded on each minion",
    ),
    read("jobs.last_run", Read::LastJob, LAST_RUN, "show the newest job with its returns"),
    read(
        "jobs.list_job",
        Read::Job,
        &[text("jid"), EXT_SOURCE, DISPLAY_PROGRESS, AFTER],
        "show a job with its returns",
    )
    .with_positional(3),
    read("jobs.list_jobs", Read::Jobs, JOB_SEARCH, "list jobs, oldest first").with_positional(8),
    read(
        "jobs.list_jobs_filter",
        Read::NewestJobs,
        &[
            value("count"),
            value("filter_find_job").or("True"),
            EXT_SOURCE,
            OUTPUTTER,
            DISPLAY_PROGRESS,
        ],
        "return a list of the newest jobs, oldest first",
    ),
    read(
        "jobs.lookup_jid",
        Read::Returns,
        LOOKUP_JID,
        "show the returns of a job, or the result of a runner call",
    )
    .with_positional(5),
    read(
        "jobs.print_job",
        Read::JobByJid,
        &[text("jid"), EXT_SOURCE, AFTER],
        "show a job with its returns, by job id",
    )
    .with_positional(2),
    row("key.accept", Work::Keys(KeyChange::Accept), ACCEPT, "accept the matching pending keys"),
    row("key.accept_dict", Work::Keys(KeyChange::Accept), ACCEPT, "accept keys listed by state"),
    row("key.delete", Work::Keys(KeyChange::Delete), MATCH, "delete the matching keys"),
    row("key.delete_dict", Work::Keys(KeyChange::Delete), MATCH, "delete keys listed by state"),
    read("key.finger", Read::Fingerprints, FINGER, "show the fingerprints of the matching keys"),
    read(
        "key.finger_master",
        Read::MasterFingerprint,
        &[text("hash_type").or("sha256")],
        "show the fingerprint of the gateway's key, or else that of the cluster's CA",
    ),
    row(
        "key.gen",
        Work::GenerateKey,
        &[text("id_").or("None").ignored(), value("keysize").or("2048")],
        "generate an RSA key pair for a stock minion, without storing it",
    ),
    row(
        "key.gen_accept",
        Work::AcceptNewKey,
        &[text("id_"), value("keysize").or("2048"), value("force").or("False")],
        "generate an RSA key pair for a stock minion, and accept its public half",
    ),
    read("key.glob_match", Read::Keys, MATCH, "list the matching keys by state"),
    read(
        "key.list",
        Read::KeysByState,
        &[text("match")],
        "list the keys in one state: accepted, unaccepted, rejected, denied or all",
    ),
    read("key.list_all", Read::KeysByState, &[], "list all keys by state"),
    read("key.master_key_str", Read::MasterKey, &[], "show the gateway's public key"),
    read("key.name_match", Read::Keys, MATCH, "do the same as key.glob_match"),
    read("key.print", Read::PublicKeys, MATCH, "show the matching public keys"),
    row("key.reject", Work::Keys(KeyChange::Reject), REJECT, "reject the matching pending keys"),
    row("key.reject_dict", Work::Keys(KeyChange::Reject), REJECT, "reject keys listed by state"),
    present("manage.alived"),
    present("manage.allowed"),
    read("manage.down", Read::Down, MANAGE_DOWN, DOWN),
    present("manage.joined"),
    not_present("manage.list_not_state"),
    present("manage.list_state"),
    not_present("manage.not_alived"),
    not_present("manage.not_allowed"),
    not_present("manage.not_joined"),
    not_present("manage.not_present"),
    not_present("manage.not_reaped"),
    present("manage.present"),
    present("manage.reaped"),
    read(
        "manage.status",
        Read::Status,
        MANAGE_STATUS,
        "list the connected and the disconnected minions",
    ),
    read("manage.up", Read::Up, MANAGE_UP, UP),
    read("manage.versions", Read::Versions, TARGET, "show the version of each minion")
        .with_positional(0),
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
    job(
        "mine.update",
        &[text("tgt"), TGT_TYPE, value("clear").or("False"), value("mine_functions").or("None")],
        "make minions publish their mine values now",
    ),
    read("minions.connected", Read::Up, &[], UP),
    row(
        PATCH_RUN,
        Work::Orchestrate(Form::Rollout),
        PATCH_ROLLOUT,
        "plan package updates, and install them in waves",
    )
    .with_positional(1),
    clear("pillar.clear_pillar_cache", Cache::Pillars, &[MINION.ignored(), KWARGS], NO_CACHE)
        .with_positional(1),
    row(
        "pillar.show_pillar",
        Work::ShowPillar,
        &[MINION, text("saltenv").or("None"), text("pillarenv").or("None"), KWARGS],
        "show a minion's pillar, with secrets masked and with other keywords as grains",
    )
    .with_positional(1),
    row(
        "pillar.show_top",
        Work::ShowTop,
        &[text("minion").or("None"), SALTENV],
        "show the pillar's top file as it renders for a minion",
    ),
    row(
        "pillar_roots.find",
        Work::ReadPillarFiles(PillarFiles::Find),
        PILLAR_FILE,
        "show whether a pillar file exists, and whether it is text",
    ),
    row(
        "pillar_roots.list_env",
        Work::ReadPillarFiles(PillarFiles::ListEnvironment),
        &[SALTENV],
        "list the pillar files of an environment",
    ),
    row(
        "pillar_roots.list_roots",
        Work::ReadPillarFiles(PillarFiles::ListRoots),
        &[],
        "list the pillar files of all environments",
    ),
    row(
        "pillar_roots.read",
        Work::ReadPillarFiles(PillarFiles::Read),
        PILLAR_FILE,
        "show the text of a pillar file",
    ),
    row(
        "pillar_roots.write",
        Work::WritePillar,
        &[text("data"), text("path"), SALTENV, value("index").or("0")],
        "publish a revision of the pillar tree with one new or changed file",
    ),
    read(
        "reactor.list",
        Read::Rules,
        &[SALTENV.ignored(), value("test").or("None").ignored()],
        "list the reactor's tags with their files",
    ),
    row(
        ROLLOUT_RUN,
        Work::Orchestrate(Form::Rollout),
        STATE_ROLLOUT,
        "plan states, and apply them in waves",
    )
    .with_positional(2),
    job("salt.execute", EXECUTE, "run a function on minions, and return its value by minion")
        .with_positional(8),
    row("saltutil.sync_all", Work::ListModules, SYNC, "list the tree's modules of all kinds"),
    sync("saltutil.sync_cache"),
    sync("saltutil.sync_clouds"),
    sync("saltutil.sync_eauth_tokens"),
    sync("saltutil.sync_engines"),
    sync("saltutil.sync_executors"),
    sync("saltutil.sync_fileserver"),
    sync("saltutil.sync_grains"),
    sync("saltutil.sync_modules"),
    sync("saltutil.sync_output"),
    sync("saltutil.sync_pillar"),
    sync("saltutil.sync_proxymodules"),
    sync("saltutil.sync_queues"),
    sync("saltutil.sync_renderers"),
    sync("saltutil.sync_returners"),
    sync("saltutil.sync_roster"),
    sync("saltutil.sync_runners"),
    sync("saltutil.sync_sdb"),
    sync("saltutil.sync_serializers"),
    sync("saltutil.sync_states"),
    sync("saltutil.sync_thorium"),
    sync("saltutil.sync_tops"),
    sync("saltutil.sync_utils"),
    sync("saltutil.sync_wheel"),
    sync("saltutil.sync_wrapper"),
    row(
        "state.event",
        Work::Stream,
        &[
            text("tagmatch").or("*"),
            value("count").or("-1"),
            value("quiet").or("False"),
            text("sock_dir").or("None").refused(),
            value("pretty").or("False"),
            text("node").or("master").refused(),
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
        "run the orchestration in SLS files",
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
    row(
        "state.pause",
        Work::Control(Control::Pause),
        PAUSE,
        "pause an open orchestration, now or before a state",
    ),
    row(
        "state.resume",
        Work::Control(Control::Resume),
        AT_STATE,
        "take back the pauses and soft kills of an open orchestration",
    ),
    row("state.rm_pause", Work::Control(Control::Resume), AT_STATE, "do the same as state.resume"),
    row("state.set_pause", Work::Control(Control::Pause), PAUSE, "do the same as state.pause"),
    row("state.sls", Work::Orchestrate(Form::Sls), ORCHESTRATE, AS_ORCHESTRATE),
    row(
        "state.soft_kill",
        Work::Control(Control::SoftKill),
        AT_STATE,
        "end an open orchestration before a state, once its running states have finished",
    ),
    job("survey.diff", ANYTHING, "do the same as survey.hash, and print how the results differ"),
    job("survey.hash", ANYTHING, "run a function on minions, and group them by its result"),
    read("test.arg", Read::Arguments, ANYTHING, "return the arguments"),
    read(
        "test.metasyntactic",
        Read::Metasyntactic,
        &[text("locality").or("us")],
        "list the placeholder names of the locality us or uk",
    ),
    read("test.raw_arg", Read::Arguments, ANYTHING, "return the arguments"),
    row("test.sleep", Work::Sleep, &[value("s_time").or("10")], "wait on the leader, in seconds"),
    read("test.stdout_print", Read::Print, &[], "return bar, before which salt-run prints foo"),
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
    ("state.", "use state.orchestrate, or give the function a target to run it on minions"),
    ("batch.", "use `saltern job show`, `saltern job pause` and `saltern job kill`"),
    ("reactor.", "change the rules with `saltern automation push`"),
    ("cache.cloud", "use cloud.query"),
    ("cache.", "the masters have no cache banks; keep the data in the mine or in pillar"),
    ("fileserver.", "to hold back new files, use `saltern files protect`"),
    (
        "saltutil.",
        "masters load _runners, _returners, _modules and _utils by themselves; remove the call",
    ),
    ("jobs.", "use `saltern job list` and `saltern job show`"),
    ("manage.", "use `saltern minion list` and `saltern key`"),
    ("key.key_str", "use key.print, which is its name in Salt"),
    ("key.", "minions generate their own keys; use `saltern key` or `saltern key enrolment`"),
    ("pillar.", "use pillar.show_pillar or `saltern pillar explain`"),
    ("pillar_roots.", "use `saltern files` with --pillar"),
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
    ("ssh.", "use salt.function with `ssh: True` in an orchestration, or `saltern ssh attach`"),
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
    row(name, Work::ListFiles(list), FILE_LIST, summary)
}

const fn clear(
    name: &'static str,
    cache: Cache,
    parameters: &'static [Parameter],
    summary: &'static str,
) -> Runner {
    read(name, Read::Clear(cache), parameters, summary)
}

const fn job(
    name: &'static str,
    parameters: &'static [Parameter],
    summary: &'static str,
) -> Runner {
    row(name, Work::Orchestrate(Form::Execute), parameters, summary)
}

const fn present(name: &'static str) -> Runner {
    read(name, Read::Up, PRESENT, UP).with_positional(2)
}

const fn not_present(name: &'static str) -> Runner {
    read(name, Read::Down, NOT_PRESENT, DOWN).with_positional(2)
}

const fn sync(name: &'static str) -> Runner {
    row(name, Work::ListModules, SYNC, "list the tree's modules of this kind, which need no sync")
}

/// Returns what to do instead of passing the refused `parameter`.
fn alternative_to(parameter: &str) -> &'static str {
    match parameter {
        "ext_source" => "remove it to read the cluster's own jobs",
        "metadata" | "search_metadata" => "search by function, target or time instead",
        "pillar_enc" => "pass the pillar in plain text, and keep secrets in `saltern secret`",
        "jid" | "orchestration_jid" => "remove it, because the cluster assigns the id",
        "queue" => "remove it, because orchestrations never wait for each other",
        "cloudmap" | "provider" => "name the machines with instances=NAME,NAME",
        "sock_dir" | "node" => "remove it to see the cluster's events",
        _ => "remove it",
    }
}

impl Work {
    /// Returns the work of `call`, or `None` if the function is not built in. Use this instead of
    /// the function's row, because an argument can turn a read into a change. A call with wrong
    /// arguments has the work of its row, and fails when it is made.
    pub fn of(call: &RunnerCall) -> Option<Self> {
        match classify(call) {
            Ok(Callee::Builtin(runner, _)) => Some(runner.work),
            Ok(Callee::Python) => None,
            Err(_) => Runner::find(&call.function).map(|runner| runner.work),
        }
    }

    /// Returns whether the function only reads, so that it needs no log entry.
    pub fn only_reads(self) -> bool {
        self.shows_pillar()
            || matches!(self, Self::Read(_) | Self::ListFiles(_) | Self::ListModules)
            || self == Self::GenerateKey
    }

    /// Returns whether the function takes or returns pillar data or a private key, so that only an
    /// operator who waits for the result can get it.
    pub fn handles_secrets(self) -> bool {
        self.shows_pillar()
            || matches!(self, Self::ShowOrchestration | Self::WritePillar)
            || matches!(self, Self::GenerateKey | Self::AcceptNewKey)
    }

    /// Returns whether a template or a Python runner may call the function. The function must only
    /// read, and its result must be safe to store, because the caller's output may include it.
    pub fn is_for_templates(self) -> bool {
        self.only_reads() && !matches!(self, Self::GenerateKey | Self::ReadPillarFiles(_))
    }

    /// Returns whether the function's result has pillar data, or the text of pillar files.
    pub fn shows_pillar(self) -> bool {
        matches!(
            self,
            Self::ShowPillar | Self::ShowPillars | Self::ShowTop | Self::ReadPillarFiles(_)
        )
    }
}

impl Runner {
    /// Returns the built-in function `name`, or `None` if there is none.
    pub fn find(name: &str) -> Option<&'static Self> {
        RUNNERS.iter().find(|runner| runner.name == name)
    }

    /// Returns whether the function is also a wheel function.
    pub fn is_wheel(&self) -> bool {
        let modules = ["config.", "key.", "minions.", "pillar_roots."];
        modules.iter().any(|module| self.name.starts_with(module))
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
        // Salt's clients add these keywords to describe the call. They are not arguments.
        let mut bound = call.keywords.clone();
        bound.retain(|name, _| !name.starts_with("__pub_") && name != "__kwarg__");

        if self.parameters == ANYTHING {
            let arguments = ("args".to_owned(), Value::from(call.arguments.clone()));
            let keywords = ("kwargs".to_owned(), Value::from(bound));
            return Ok(Map::from_iter([arguments, keywords]));
        }

        let takes_any = self.parameters.iter().any(|each| each.form == ParameterKind::Keywords);
        let is_known =
            |name: &&String| takes_any || self.parameters.iter().any(|known| known.name == *name);
        if let Some(keyword) = bound.keys().find(|name| !is_known(name)) {
            return Err(CallError::UnknownKeyword {
                runner: self.name,
                function: self.name.split_once('.').map_or(self.name, |(_, function)| function),
                keyword: excerpt(keyword),
            });
        }

        let extra = call.arguments.iter().skip(self.positional);
        let unexpected: Vec<String> = extra
            .map(|extra| extra.as_str().map_or_else(|| extra.to_string(), str::to_owned))
            .collect();
        if !unexpected.is_empty() {
            return Err(CallError::Unexpected(self.name, excerpt(&unexpected.join(", "))));
        }

        for (parameter, argument) in self.parameters.iter().zip(&call.arguments) {
            if bound.insert(parameter.name.into(), argument.clone()).is_some() {
                return Err(CallError::Twice(self.name, parameter.name));
            }
        }
        bound.retain(|_, argument| !argument.is_null());

        for parameter in self.parameters.iter().filter(|parameter| !parameter.is_obeyed()) {
            let name = parameter.name;
            if bound.shift_remove(name).is_some_and(|argument| parameter.refuses(&argument)) {
                return Err(CallError::Unsupported(self.name, name, alternative_to(name)));
            }
        }

        let is_missing = |parameter: &&Parameter| {
            parameter.form == ParameterKind::Required && !bound.contains_key(parameter.name)
        };
        match self.parameters.iter().find(is_missing) {
            Some(missing) => Err(CallError::Missing(self.name, missing.name)),
            None => Ok(bound),
        }
    }
}

/// Returns whether the work of the runner `function` is one job. For [`SALT_CMD`], that is a job
/// for the orchestration minion.
pub fn opens_job(function: &str) -> bool {
    function == SALT_CMD
        || Runner::find(function).is_some_and(|each| each.work == Work::Orchestrate(Form::Execute))
}

/// Returns whether the runner `function` makes a plan and rolls it out. This reads no row.
///
/// The state machine calls this, so a change of its result needs a new feature level.
pub fn starts_rollout(function: &str) -> bool {
    matches!(function, PATCH_RUN | ROLLOUT_RUN)
}

/// Returns the implementation of `call`.
///
/// Fails if the function is refused, or if the arguments do not fit a built-in function.
pub fn classify(call: &RunnerCall) -> Result<Callee, CallError> {
    let name = call.function.as_str();
    let is_wheel = call.client == Client::Wheel;
    // Salt has `error.error` both as a runner and as a wheel function.
    let is_of_client =
        |runner: &&Runner| !is_wheel || runner.is_wheel() || runner.work == Work::Read(Read::Error);
    if let Some(runner) = Runner::find(name).filter(is_of_client) {
        let bound = runner.bind(call)?;
        let is_set = |flag: &Value| *flag != false && *flag != 0 && *flag != "";
        let deletes_keys = name == DELETE_DOWN.name && bound.get("removekeys").is_some_and(is_set);
        return Ok(Callee::Builtin(if deletes_keys { &DELETE_DOWN } else { runner }, bound));
    }

    let is_word = |word: &str| {
        word.starts_with(|first: char| first.is_ascii_alphabetic())
            && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let is_well_formed = name.len() <= FUNCTION_NAME_BYTES_MAX
        && name.split_once('.').is_some_and(|(module, rest)| is_word(module) && is_word(rest));
    let is_refused_wheel = name.starts_with("key.") || name.starts_with("pillar_roots.");
    if !is_well_formed || (is_wheel && !is_refused_wheel) {
        return Err(CallError::Unknown(excerpt(name)));
    }

    let covers = |entry: &str| entry == name || (entry.ends_with('.') && name.starts_with(entry));
    match REFUSED.iter().find(|(entry, _)| covers(entry)) {
        Some((_, instead)) => Err(CallError::Refused(name.into(), instead)),
        None => Ok(Callee::Python),
    }
}

impl RunnerCall {
    /// Parses the words of a command line like [`RunnerCall::read`], by Saltern's own rule.
    ///
    /// Fails if a keyword argument is repeated or a value cannot be parsed.
    pub fn from_words(name: &str, words: &[String]) -> Result<Self, ArgumentParseError> {
        Self::read(WordRule::Saltern, name, &items_of(words))
    }

    /// Parses `items` like [`Invocation::read`], and fails in the same cases. A `name` that begins
    /// with `wheel.` selects that client.
    pub fn read(rule: WordRule, name: &str, items: &[Value]) -> Result<Self, ArgumentParseError> {
        let (client, function) = match name.strip_prefix("wheel.") {
            Some(function) => (Client::Wheel, function),
            None => (Client::Runner, name),
        };

        // With `**kwargs`, an unknown `NAME=VALUE` stays a keyword, which is then refused by name.
        let known = Runner::find(function).map_or(ANYTHING, |runner| runner.parameters);
        let parameters = [known, &ANYTHING[1..]].concat();
        let Invocation { function, arguments, keywords } =
            Invocation::read_with_parameters(rule, function, &parameters, items)?;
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
    fn positional_arguments_mean_what_they_mean_in_salt() {
        for (line, expected) in [
            ("manage.status False", json!({})),
            ("manage.status False web-*", json!({"tgt": "web-*"})),
            ("manage.down False web-*", json!({"removekeys": false, "tgt": "web-*"})),
            ("manage.present web-1 True", json!({"subset": "web-1", "show_ip": true})),
            ("state.event a/* 1 node=master", json!({"tagmatch": "a/*", "count": 1})),
            ("wheel.error.error ValueError", json!({"name": "ValueError"})),
        ] {
            let callee = classify(&call(line));

            let Ok(Callee::Builtin(_, arguments)) = callee else { panic!("{line}: {callee:?}") };
            assert_eq!(Value::from(arguments), expected, "{line}");
        }
    }

    #[test]
    fn the_keywords_that_salts_clients_add_are_dropped() {
        let mut call = call("manage.up");
        call.keywords.insert("__pub_user".into(), "ann".into());
        call.keywords.insert("__kwarg__".into(), true.into());

        assert!(matches!(classify(&call), Ok(Callee::Builtin(_, bound)) if bound.is_empty()));
    }

    #[test]
    fn templates_get_neither_private_keys_nor_pillar_files() {
        let is_allowed = |name: &str| Runner::find(name).unwrap().work.is_for_templates();

        assert!(is_allowed("key.list_all"));
        assert!(!is_allowed("key.gen") && !is_allowed("pillar_roots.read"));
    }

    #[test]
    fn manage_down_reads_only_without_removekeys() {
        for line in ["manage.down", "manage.down False", "manage.down 0", "manage.down None"] {
            assert_eq!(Work::of(&call(line)), Some(Work::Read(Read::Down)), "{line}");
        }
        for line in ["manage.down True", "manage.down removekeys=True", "manage.down web-*"] {
            assert_eq!(Work::of(&call(line)), Some(Work::DeleteDown), "{line}");
        }
        assert!(!Work::DeleteDown.only_reads() && !Work::DeleteDown.is_for_templates());
    }

    #[test]
    fn a_runner_that_opens_a_job_does_not_count_as_a_read() {
        for name in ["mine.update", "salt.execute", "survey.diff", "survey.hash"] {
            let work = Runner::find(name).unwrap().work;

            assert!(opens_job(name) && !work.only_reads() && !work.is_for_templates(), "{name}");
        }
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
            ("state.soft_kill", "state.soft_kill is missing the argument jid"),
            ("state.apply", "it is a function of minions, so give it a target"),
            ("wheel.key.gen_keys a", "minions generate their own keys"),
            ("mine.get *", "mine.get is missing the argument fun"),
            ("jobs.list_jobs mysql", "does not support the argument ext_source"),
            ("state.orchestrate_single a.b c pillar_enc=gpg", "pass the pillar in plain text"),
            ("manage.versions 1 2", "does not accept 1, 2"),
            ("manage.up a=1", "Passed invalid arguments: up() got an unexpected keyword argument"),
            ("http.query http://a/ url=http://b/", "got the argument url twice; pass it either"),
        ] {
            let error = classify(&call(line)).expect_err(line).to_string();
            assert!(error.contains(message), "{line}: {error}");
        }
    }
}
