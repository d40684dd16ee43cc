//! The query parameters of the endpoints. The comment of a field is the description of its
//! parameter in the OpenAPI document.
//!
//! A query that implements `Default` has no required parameter, so a call may omit it.

use crate::minion::{Condition, MinionOrder};
use crate::packages::PatchStatus;
use crate::statistics::RankBy;
use crate::{JobOutcome, Presence};
use saltern_wire::event::Cursor;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{JobId, LogicalTime, MinionId, Ordinal};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Filters and paging for the audit log.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct AuditQuery {
    /// The maximum number of entries to return, from 1 to 1000. The default is 100.
    pub limit: Option<usize>,
    /// Only entries with a lower sequence number. This cannot be combined with `after`.
    pub before: Option<u64>,
    /// Only entries with a higher sequence number. This cannot be combined with `before`.
    pub after: Option<u64>,
    /// Only actions of the user or token with this name.
    pub actor: Option<String>,
    /// Only actions whose name matches this glob.
    pub action: Option<String>,
    /// Only actions that were received by the master with this numeric id.
    pub via: Option<u64>,
    /// Only actions at or after this time.
    pub since: Option<LogicalTime>,
    /// Only actions that are at most this old, in milliseconds.
    pub within_ms: Option<u64>,
    /// Whether to return only actions that were not carried out.
    #[serde(default)]
    pub refused: bool,
}

/// Filters and paging for the list of jobs.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct JobListQuery {
    /// The maximum number of jobs to return, from 1 to 1000. The default is 100.
    pub limit: Option<usize>,
    /// Only jobs that are older than the job with this id. Use it to get the next page.
    pub before: Option<JobId>,
    /// Whether to return only jobs that have not ended.
    #[serde(default)]
    pub active: bool,
    /// Whether to return only jobs that failed on at least one minion. With `minion`, the job must
    /// have failed on a matching minion.
    #[serde(default)]
    pub failed: bool,
    /// Only jobs with this outcome. With `minion`, a failed job must have failed on a matching
    /// minion.
    pub outcome: Option<JobOutcome>,
    /// Only jobs that target a minion whose id matches this glob.
    pub minion: Option<String>,
    /// Only jobs whose function matches this glob.
    pub function: Option<String>,
    /// Only jobs that the user or token with this name submitted.
    pub user: Option<String>,
    /// With `true`, only the runs of minions' own schedules. With `false`, all other jobs.
    pub scheduled: Option<bool>,
    /// Only jobs that were submitted at or after this time.
    pub since: Option<LogicalTime>,
    /// Only jobs that were submitted at or before this time.
    pub until: Option<LogicalTime>,
    /// Only jobs that were submitted at most this many milliseconds ago, by the cluster's time. It
    /// takes the place of `since`.
    pub since_ms: Option<u64>,
    /// Only jobs that were submitted at least this many milliseconds ago, by the cluster's time. It
    /// takes the place of `until`.
    pub until_ms: Option<u64>,
}

/// Selects a page of a job's returns.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReturnsQuery {
    /// Where the page of returns starts. Pass the `next` value of the previous response.
    pub after: Option<Ordinal>,
}

/// Selects the minion whose history of the job is returned.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JobHistoryQuery {
    /// The id of the minion.
    pub minion: MinionId,
}

/// Selects mine data by target and function.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MineQuery {
    /// The type of the target expression.
    #[serde(default)]
    pub kind: TargetKind,
    /// The target expression that selects the minions.
    pub target: String,
    /// The delimiter of a grain target. The default is a colon.
    #[serde(default)]
    pub delimiter: Option<String>,
    /// The name of the mine function.
    pub function: String,
}

impl MineQuery {
    /// Returns the query for the values of `function` that the minions of `target` have published.
    pub fn new(target: Target, function: impl Into<String>) -> Self {
        let Target { kind, expression, delimiter } = target;
        Self { kind, target: expression, delimiter, function: function.into() }
    }

    /// Returns the target that selects the minions whose mine data is requested.
    pub fn target(&self) -> Target {
        Target { delimiter: self.delimiter.clone(), ..Target::new(self.kind, &self.target) }
    }
}

/// Filters, order and paging for the list of minions.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct MinionQuery {
    /// Only minions that match this target expression, such as `web-*` or
    /// `G@os:Debian and not db-*`.
    pub target: Option<String>,
    /// The type of `target`. The default is a compound expression.
    pub kind: Option<TargetKind>,
    /// The delimiter of a grain or pillar target. The default is a colon.
    pub delimiter: Option<String>,
    /// Only minions that have each of these words in their id, operating system, address or labels.
    /// Case is ignored, and a label is written as `NAME=VALUE`.
    pub search: Option<String>,
    /// Only minions that are connected, or were last connected, to the master with this name.
    pub master: Option<String>,
    /// Only minions with this connection status.
    pub presence: Option<Presence>,
    /// Only minions with this condition.
    pub condition: Option<Condition>,
    /// The order of the minions. The default is by id.
    pub sort: Option<MinionOrder>,
    /// Whether to reverse the order that `sort` selects.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub descending: bool,
    /// The number of matching minions to skip.
    pub offset: Option<u32>,
    /// The maximum number of minions to return, from 0 to 1000. The default is all minions.
    pub limit: Option<u32>,
    /// The grains to include for each minion, separated by commas. A colon selects a nested value,
    /// as in `ip4_interfaces:eth0`.
    pub grains: Option<String>,
}

impl MinionQuery {
    /// Returns the query for the minions that `target` selects.
    pub fn of(target: Target) -> Self {
        let Target { kind, expression, delimiter } = target;
        Self { target: Some(expression), kind: Some(kind), delimiter, ..Self::default() }
    }

    /// Returns the parameters of the target.
    pub fn selection(&self) -> TargetQuery {
        TargetQuery {
            target: self.target.clone(),
            kind: self.kind,
            delimiter: self.delimiter.clone(),
        }
    }
}

/// The parameters that select minions by a target.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct TargetQuery {
    /// Only minions that match this target expression. The default is all minions.
    pub target: Option<String>,
    /// The type of `target`. The default is a compound expression.
    pub kind: Option<TargetKind>,
    /// The delimiter of a grain or pillar target. The default is a colon.
    pub delimiter: Option<String>,
}

impl From<Target> for TargetQuery {
    fn from(Target { kind, expression, delimiter }: Target) -> Self {
        Self { target: Some(expression), kind: Some(kind), delimiter }
    }
}

/// A search for installed packages.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PackageSearchQuery {
    /// The glob that the name of a package or of its source package must match.
    pub name: String,
    /// The minions to search.
    #[serde(flatten)]
    pub selection: TargetQuery,
    /// Whether to name the minions. A page may then have fewer versions than `limit`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub minions: bool,
    /// The value of `next` on the previous page.
    pub after: Option<String>,
    /// The maximum number of versions to return, from 1 to 1000. The default is 1000.
    pub limit: Option<usize>,
}

/// Filters and paging for the patch statuses of minions.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct PatchStatusQuery {
    /// The minions to list and to count.
    #[serde(flatten)]
    pub selection: TargetQuery,
    /// Only minions with this status.
    pub status: Option<PatchStatus>,
    /// Only minions whose ids sort after this one.
    pub after: Option<MinionId>,
    /// The maximum number of minions to return, from 1 to 500. The default is 500.
    pub limit: Option<usize>,
}

/// The filter for the packages of one minion.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct PackageListQuery {
    /// Whether to list only the packages with a pending update.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub updates: bool,
}

/// Filters and paging for the changes to a minion's packages.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct PackageHistoryQuery {
    /// Only changes since this time.
    pub since: Option<LogicalTime>,
    /// Only changes of the last so many milliseconds.
    pub since_ms: Option<u64>,
    /// The value of `next` on the previous page.
    pub before: Option<u64>,
    /// The maximum number of changes to return, from 1 to 5000. The default is all of them.
    pub limit: Option<usize>,
}

/// Filters and paging for the last good revisions of minions.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MinionRevisionsQuery {
    /// Only minions that match this target expression. The default is all minions.
    pub target: Option<String>,
    /// The type of `target`. The default is a compound expression.
    pub kind: Option<TargetKind>,
    /// The delimiter of a grain or pillar target. The default is a colon.
    pub delimiter: Option<String>,
    /// The SLS to consider, separated by commas. The default is all that a minion has recorded.
    pub sls: Option<String>,
    /// Only minions that do not have this revision: `current`, its number, or a prefix of its id.
    pub lacking: Option<String>,
    /// The tree that the revision in `lacking` belongs to: files or pillar.
    pub tree: TreeKind,
    /// The environment that the revision in `lacking` belongs to.
    pub environment: Environment,
    /// Where the page starts. Pass the `next` value of the previous response.
    pub after: Option<MinionId>,
}

impl MinionRevisionsQuery {
    /// Returns the query for the minions that `target` selects.
    pub fn of(target: Target) -> Self {
        let Target { kind, expression, delimiter } = target;
        Self { target: Some(expression), kind: Some(kind), delimiter, ..Self::default() }
    }

    /// Returns the target that selects the minions.
    pub fn target(&self) -> Target {
        let Some(expression) = &self.target else { return Target::glob("*") };
        let target = Target::new(self.kind.unwrap_or(TargetKind::Compound), expression);
        Target { delimiter: self.delimiter.clone(), ..target }
    }
}

/// Selects the period and the graphs of one host.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct HostGraphQuery {
    /// The length of the period, from `1m` to `35d`. The default is six hours, or less if the
    /// history is shorter.
    pub last: Option<String>,
    /// The start of the period, in place of `last`: an ISO 8601 time, or a duration before now.
    pub since: Option<String>,
    /// The end of the period: an ISO 8601 time, or a duration before now such as `2d`. The default
    /// is now.
    pub until: Option<String>,
    /// The names of the graphs to return, separated by commas. The default is all graphs.
    pub graph: Option<String>,
    /// A selector such as `node_load1` or `node_disk_read_bytes_total{device="sda"}`. Each metric
    /// that it matches gets a graph, in place of the usual graphs. Counters are shown as rates.
    pub series: Option<String>,
    /// The maximum number of steps into which the period is divided, up to 1000. The default is
    /// 240.
    pub points: Option<u32>,
}

/// Selects a group of hosts, and the period and the graphs to show for it.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct GroupQuery {
    /// The target expression that selects the hosts. The default is all hosts.
    pub target: Option<String>,
    /// The type of the target expression. The default is a glob.
    pub kind: Option<TargetKind>,
    /// The delimiter of a grain or pillar target. The default is a colon.
    pub delimiter: Option<String>,
    /// The length of the period, from `1m` to `35d`. The default is six hours, or less if the
    /// history is shorter.
    pub last: Option<String>,
    /// The start of the period, in place of `last`: an ISO 8601 time, or a duration before now.
    pub since: Option<String>,
    /// The end of the period: an ISO 8601 time, or a duration before now such as `2d`. The default
    /// is now.
    pub until: Option<String>,
    /// The names of the graphs to return, separated by commas. The default is all graphs.
    pub graph: Option<String>,
    /// A selector such as `node_load1`. Each metric that it matches gets a graph, in place of the
    /// usual graphs, with the average and the maximum of all matching series of all hosts.
    pub series: Option<String>,
    /// The maximum number of steps into which the period is divided, up to 1000. The default is
    /// 240.
    pub points: Option<u32>,
}

/// Selects a group of hosts, and the figure by which they are ranked.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct TopQuery {
    /// The target expression that selects the hosts. The default is all hosts.
    pub target: Option<String>,
    /// The type of the target expression. The default is a glob.
    pub kind: Option<TargetKind>,
    /// The delimiter of a grain or pillar target. The default is a colon.
    pub delimiter: Option<String>,
    /// The figure by which the hosts are ranked. The default is `cpu`.
    #[serde(default)]
    pub by: RankBy,
    /// The maximum number of hosts to return, up to 10000. The default is 10.
    pub limit: Option<u32>,
}

/// Filters and paging for the list of orchestrations.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct OrchestrationListQuery {
    /// The maximum number of orchestrations to return, from 1 to 1000. The default is 100.
    pub limit: Option<usize>,
    /// Only orchestrations that are older than the one with this id. Use it to get the next page.
    pub before: Option<JobId>,
    /// Whether to return only orchestrations that have not ended.
    #[serde(default)]
    pub active: bool,
}

/// The options for starting a job.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct SubmitQuery {
    /// Whether a string `NAME=VALUE` among the `arguments` is a keyword argument, as in the `arg`
    /// of Salt's clients. Its value is read as on the command line of `salt`.
    #[serde(default)]
    pub written: bool,
}

/// The options for calling a runner or wheel function.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct RunnerQuery {
    /// Whether the strings among the `arguments` are read as on the command line of `salt-run`,
    /// where `NAME=VALUE` is a keyword argument.
    #[serde(default)]
    pub written: bool,
    /// Whether a function that only reads gets an id, events and a stored result, as the others do.
    /// This needs the role operator. A function that takes or returns pillar data or a private key
    /// is refused.
    #[serde(default)]
    pub record: bool,
    /// The id that the call gets, instead of a new one. It must be unused, and its time must be at
    /// most 24 hours behind the cluster's and 5 minutes ahead. A function that only reads ignores
    /// it without `record`.
    pub jid: Option<JobId>,
}

/// The options for reading one orchestration.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct OrchestrationQuery {
    /// Whether to wait up to a second for the orchestration to end. To follow an orchestration,
    /// repeat such a request at any master.
    #[serde(default)]
    pub wait: bool,
}

/// The description of a minion binary that is being uploaded.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct BinaryQuery {
    /// A line that tells operators which build this is, such as its version.
    #[serde(default)]
    pub description: String,
}

/// The options for reading one operation on machines.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct OperationQuery {
    /// Wait for up to a second until the operation has ended. Repeat the request to follow it.
    #[serde(default)]
    pub wait: bool,
}

/// The filter of the list of rollouts.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct RolloutListQuery {
    /// List only the rollouts that are in progress or keep minions frozen.
    #[serde(default)]
    pub active: bool,
}

/// The options for reading one rollout.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct RolloutQuery {
    /// Wait for up to a second until the rollout has ended. Repeat the request to follow it.
    #[serde(default)]
    pub wait: bool,
}

/// Selects a part of a minion's pillar.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct PillarQuery {
    /// Return only this key, such as `a:b`, together with the sources that produced its value.
    pub key: Option<String>,
    /// Use only this pillar environment instead of all of them.
    pub pillarenv: Option<Environment>,
}

/// Selects an environment of the file tree or the pillar tree.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct EnvironmentQuery {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The name of the environment.
    pub environment: Environment,
}

/// Selects a file in a revision.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FileQuery {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The name of the environment.
    pub environment: Environment,
    /// A prefix of the revision's commit id. Defaults to the current revision.
    pub at: Option<String>,
    /// The path within the environment, as it is written after `salt://`.
    pub path: String,
}

/// Selects a page of the files under a path in a revision.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FileListQuery {
    /// The tree that the environment belongs to: files, pillar or reactor.
    pub tree: TreeKind,
    /// The name of the environment.
    pub environment: Environment,
    /// A prefix of the revision's commit id. Defaults to the current revision.
    pub at: Option<String>,
    /// The path within the environment, as it is written after `salt://`.
    pub path: String,
    /// The last path of the previous page. A page with fewer than 1,000 entries is the last page.
    pub after: String,
}

/// Selects the environment and the revision of a rollback.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct RollbackQuery {
    /// The tree that the environment belongs to: files, pillar or reactor.
    #[serde(default)]
    pub tree: TreeKind,
    /// The name of the environment.
    #[serde(default)]
    pub environment: Environment,
    /// The number of the revision to restore, or a prefix of its commit id. It has the same default
    /// as in a rollback.
    pub to: Option<String>,
}

/// Selects the two revisions to compare, and a page of their differences.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct DiffQuery {
    /// The tree that the environment belongs to: files, pillar or reactor.
    #[serde(default)]
    pub tree: TreeKind,
    /// The name of the environment.
    #[serde(default)]
    pub environment: Environment,
    /// A prefix of the older revision's commit id. Defaults to the revision before `to`.
    pub from: Option<String>,
    /// A prefix of the newer revision's commit id. Defaults to the current revision.
    pub to: Option<String>,
    /// The last path of the previous page. A page with fewer than 1,000 entries is the last page.
    #[serde(default)]
    pub after: String,
}

/// The description of a directory that is being pushed.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PushQuery {
    /// The tree that the environment belongs to: files, pillar or reactor.
    #[serde(default)]
    pub tree: TreeKind,
    /// The name of the environment.
    #[serde(default)]
    pub environment: Environment,
    /// The git tree id of the directory.
    pub files: ObjectId,
    /// The id of the blob that lists file modes other than 644 and 755, in lines such as
    /// `600 ssh/key`.
    pub modes: Option<ObjectId>,
    /// The number of git objects in the body. Each object consists of its kind, a space, its size,
    /// a zero byte and its content.
    pub count: u32,
    /// The id of the content that this push replaces, as returned by `/v1/files/offer`.
    pub replaces: Option<ObjectId>,
    /// A one-line description of the change.
    #[serde(default)]
    pub subject: String,
}

/// The query parameters of a rule's history.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReactionsQuery {
    /// Return only reactions to events before the one with this id. To get the next page, pass the
    /// event of the last reaction.
    pub before: Option<Cursor>,
    /// The maximum number of reactions, from 1 to 1000. The default is 20.
    pub limit: Option<usize>,
}

/// Selects the masters whose loss is simulated.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ForecastQuery {
    /// A comma-separated list of `region:NAME`, `zone:NAME` or names of masters.
    #[serde(default)]
    pub lose: String,
}

/// The id of the event after which the stream resumes, for clients that cannot send the
/// `Last-Event-ID` header.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct EventStreamQuery {
    /// The id of the event after which the stream starts. The header `last-event-id` overrides it.
    pub from: Option<String>,
}

/// The selection of past events.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct EventHistoryQuery {
    /// List only events whose tag matches this glob.
    pub tag: Option<String>,
    /// List the events before the one with this id, newest first.
    pub before: Option<Cursor>,
    /// List the events after the one with this id, oldest first.
    pub after: Option<Cursor>,
    /// List the events since this time, oldest first.
    pub since: Option<LogicalTime>,
    /// List the events of the last so many milliseconds, oldest first.
    pub since_ms: Option<u64>,
    /// The maximum number of events, from 1 to 1000. The default is 100.
    pub limit: Option<usize>,
}

/// The form of the response to a check of readiness.
#[derive(Debug, Clone, Default, Serialize)]
pub struct ReadinessQuery {
    /// List every check by name. The master reads only whether the parameter is present.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub verbose: bool,
}
