//! The commands that change the replicated state, with their replies, errors and effects. A new
//! command needs one variant here and one file in [`crate::machine`].
//!
//! A [`Proposal`] is the payload of a log entry. It is encoded as `{version, kind, body}` with
//! named fields. Variants are identified by name, so their serialized names must never change.
//! Fields may only be added, and need a default.
//!
//! A value that a minion, a webhook or a caller chose freely is [`Opaque`], unless a permission
//! depends on it. A command therefore decodes whatever such a value contains (ADR 109).

use crate::grains::OpaqueGrains;
use crate::packages::CheckedReport;
use crate::repair::{EntryId, RepairCommand};
use crate::returns::{OpaqueReturn, ProposedReturn};
use roaring::RoaringBitmap;
use saltern_model::access::{AccessRules, Actor, Grant, Identity, TokenRecord};
use saltern_model::automation::reaction::{ActionOutcome, ActionSource};
use saltern_model::automation::runner::RunnerAction;
use saltern_model::automation::step::Action;
use saltern_model::automation::{AutomationId, Definition, Step};
use saltern_model::batch::{BatchPolicy, JobStatus};
pub use saltern_model::environment::FilesCommand;
use saltern_model::freeze::{FreezeChange, FreezeScope};
pub use saltern_model::refusal::{CommandError, RefusalKind};
use saltern_model::rollout::record::Wave;
use saltern_model::rollout::{RolloutControl, RolloutSpec};
use saltern_model::settings::{ChangedSettings, Settings};
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::threshold::{Accusation, DealerCommitment, Holders};
use saltern_wire::crypto::{Fingerprint, PublicKey, Signed};
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::freeze::Freeze;
use saltern_wire::id::TokenId;
use saltern_wire::job::Job;
use saltern_wire::master::MasterList;
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::minion_event::NumberedEvent;
use saltern_wire::opaque::Opaque;
use saltern_wire::packages::InventoryProblem;
use saltern_wire::{ClusterId, JobId, LogicalTime, MasterId, MinionId, Ordinal, RequestId, Value};
use serde::{Deserialize, Serialize};

/// A command with its metadata, as stored in one entry of the replicated log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Proposal {
    /// The id that makes the write idempotent. A second proposal with the same id gets the reply of
    /// the first. It is `None` for commands that are safe to repeat anyway, such as returns,
    /// acceptances and ticks.
    #[serde(default)]
    pub request: Option<RequestId>,
    /// The master that received and proposed the command.
    pub by: MasterId,
    /// The time that the leader stamped on the entry. The state machine uses the later of this and
    /// the previous entry's time plus 1 µs.
    pub stamp: LogicalTime,
    /// The change to make.
    pub command: Command,
    /// The operator on whose behalf the command runs, or `None` if it is the master's own command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<Actor>,
    /// The part of the API's response that the proposing master has worked out from its tables. If
    /// the command succeeds, this is stored under `request` for retries. The state machine only
    /// copies it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_response: Option<Opaque>,
}

impl Encoded for Proposal {
    const KIND: u8 = 60;
}

impl Proposal {
    /// Returns the proposal that replaces the log entry `index`, whose encoded proposal is `bytes`.
    ///
    /// The result depends on nothing but the arguments, so every master writes the same
    /// replacement.
    pub fn replacement(index: u64, bytes: &[u8]) -> Self {
        let unknown =
            Envelope { request: None, by: MasterId(0), stamp: LogicalTime::ZERO, actor: None };
        let Envelope { request, by, stamp, actor } = saltern_wire::decode(bytes).unwrap_or(unknown);

        let entry = EntryId::of(index, bytes);
        let sender = actor.map(|actor| actor.name);
        let command = Command::Repair(RepairCommand::Skipped { entry, sender });
        Self { request, by, stamp, command, actor: None, api_response: None }
    }
}

/// The fields of a [`Proposal`] other than its command, which may be what cannot be decoded.
#[derive(Serialize, Deserialize)]
struct Envelope {
    #[serde(default)]
    request: Option<RequestId>,
    by: MasterId,
    stamp: LogicalTime,
    #[serde(default)]
    actor: Option<Actor>,
}

impl Encoded for Envelope {
    const KIND: u8 = Proposal::KIND;
}

/// A change to the replicated state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Advances the cluster's time, which triggers expiry and the cleanup of old data.
    Tick,
    /// A change to minion keys.
    Key(KeyCommand),
    /// A change to the information about a minion, such as its grains.
    Minion(MinionCommand),
    /// A change to jobs or their returns.
    Job(JobCommand),
    /// A change to mine data.
    Mine(MineCommand),
    /// A change to the masters, the join tokens or the master list.
    Master(MasterCommand),
    /// A change to the replicated settings.
    Settings(SettingsCommand),
    /// Raises the cluster's feature level, the version number that decides which commands and
    /// formats may be used. An admin requests it once every voter runs a build that supports the
    /// new level.
    ///
    /// A level that is already reached changes nothing. A replica whose build does not support the
    /// level stops.
    Level {
        /// The new feature level.
        level: u32,
    },
    /// A change to the state secret, which encrypts sensitive replicated data, or to the shares of
    /// the CA's key.
    Secret(SecretCommand),
    /// A change to the access rules, API tokens, logins or web sessions.
    Access(AccessCommand),
    /// An audit record for an operator's action that has no command of its own.
    Audit(AuditCommand),
    /// A change to the environments of files or pillar.
    Files(FilesCommand),
    /// A change to minion labels or pillar secrets.
    Pillar(crate::pillar::PillarCommand),
    /// A change to the freezes, which stop state runs on minions.
    Freeze(FreezeCommand),
    /// A change to automations, such as reactor rules, or a step that one of them takes.
    Automation(AutomationCommand),
    /// An event that an operator sends.
    Event(EventCommand),
    /// A change to the webhooks, or an event that one of them sends.
    Webhook(crate::webhook::WebhookCommand),
    /// A change to the saved jobs, which are jobs that operators run by name.
    Saved(SavedCommandChange),
    /// A change that concerns the gateway or stock minions.
    Gateway(crate::gateway::GatewayCommand),
    /// A repair of the replicated state after a bug.
    Repair(RepairCommand),
    /// A comparison of the cluster's time with the masters' clocks, or the confirmation of a jump.
    Clock(crate::clock::ClockCommand),
}

/// A change to the saved jobs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SavedCommandChange {
    /// Saves a command. Refused if its name is taken, unless the request replaces that command.
    Save {
        /// The command's name, description and job.
        request: Box<saltern_model::saved_command::SaveJobRequest>,
    },
    /// Deletes a saved job.
    Delete {
        /// The command's name.
        name: String,
    },
}

/// A command that changes minion keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum KeyCommand {
    /// Submits a public key that a minion presented and that the cluster does not have yet.
    ///
    /// The key becomes pending, or accepted if the setting `auto_accept` allows it. It is denied if
    /// the minion id belongs to another key. Repeating the command changes nothing.
    Submit {
        /// The id that the minion claims.
        minion: MinionId,
        /// The minion's public key.
        public_key: PublicKey,
        /// The minion's IPv4 address or IPv6 /64 network, if the master knows it. The number of
        /// pending minion keys is limited per such address.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        source: Option<String>,
    },
    /// Flags an accepted minion key as cloned, because two minion processes used it at the same
    /// time. Repeating the command changes nothing. The flag is cleared when an operator next
    /// decides on the key.
    Cloned {
        /// The minion that owns the key.
        minion: MinionId,
        /// The public key that both minion processes used.
        public_key: PublicKey,
    },
    /// A change to enrolment tokens or `autosign_grains`.
    Enrolment(saltern_model::enrolment::EnrolmentCommand),
    /// Accepts exactly the listed minion keys. A key that has since been deleted or replaced is
    /// skipped.
    Accept {
        /// The minion id and fingerprint of each key to accept.
        keys: Vec<(MinionId, Fingerprint)>,
        /// The name of the operator who accepts the keys.
        by: String,
    },
    /// Rejects exactly the listed minion keys and ends their sessions. The keys stay stored, so
    /// that they are refused in future. Refused if another key has taken over one of the minions.
    Reject {
        /// The minion id and fingerprint of each key to reject.
        keys: Vec<(MinionId, Fingerprint)>,
        /// The name of the operator who rejects the keys.
        by: String,
    },
    /// Deletes exactly the listed minion keys and ends their sessions. The minions may enrol again.
    Delete {
        /// The minion id and fingerprint of each key to delete.
        keys: Vec<(MinionId, Fingerprint)>,
        /// The name of the operator who deletes the keys.
        by: String,
        /// Whether the operator has selected minions, and not single keys. The command is then
        /// refused if one of those minions has a key that is neither listed nor denied.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        whole_minions: bool,
    },
}

/// A command that changes the stored information about a minion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MinionCommand {
    /// Replaces all of a minion's grains, and records which installation of the minion (its
    /// incarnation) reported them.
    Facts {
        /// The minion that reported the grains.
        minion: MinionId,
        /// The minion's incarnation, a number that is drawn when its data directory is created.
        incarnation: u64,
        /// The version of the minion's program.
        version: String,
        /// The minion's complete grains.
        facts: OpaqueGrains,
    },
    /// Publishes events that minions have sent. Skips repeated events, events with a tag that their
    /// sender may not use, and those of minions that are not accepted.
    Events {
        /// The events, from one or more minions.
        calls: Vec<MinionEvents>,
    },
    /// Opens the job for a run that a minion has reported of one of its own schedules. Does nothing
    /// if the minion has already used the number.
    ScheduledRun {
        /// The minion that reported the run.
        minion: Ordinal,
        /// The number of the report.
        number: u64,
        /// The local jid under which the minion knows the run.
        run: JobId,
        /// The job, signed by the master that received the report.
        job: Signed<Job>,
        /// The milliseconds since the start of the run, if it was not reported in advance.
        age_ms: u64,
    },
    /// Replaces the answers that a host gave to the templates of its last highstate.
    TemplateAnswers {
        /// The minion that recorded the answers.
        minion: Ordinal,
        /// The complete record.
        answers: Opaque<saltern_wire::template_answers::TemplateAnswers>,
    },
    /// Replaces a host's last good revisions. Does nothing if another version than `replaces` is
    /// stored, so a repeated or delayed command is harmless.
    LastGood {
        /// The minion that reported the record.
        minion: Ordinal,
        /// The complete record.
        record: saltern_wire::last_good::LastGood,
        /// The version of the stored record, or 0 if there is none.
        replaces: u64,
    },
    /// Replaces a host's report of its packages. Does nothing if another version than `replaces` is
    /// stored, so a repeated or delayed command is harmless.
    Packages {
        /// The minion that sent the report.
        minion: Ordinal,
        /// The version of the stored report, or 0 if there is none.
        replaces: u64,
        /// The difference from that version, or the reason why the host has no usable report.
        report: Result<Box<CheckedReport>, InventoryProblem>,
    },
}

/// The events that one minion has sent in one call.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MinionEvents {
    /// The ordinal (dense number) of the minion.
    pub minion: Ordinal,
    /// The events, in the order of their numbers.
    pub events: Vec<ProposedEvent>,
    /// Whether the minion has exceeded its rate limit with these events.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub throttled: bool,
    /// The identity of a stock minion's events. It takes the place of their numbers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<EventCopy>,
}

/// One event of a minion.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ProposedEvent {
    /// The event's number. The event is skipped unless it is above that of the previous one.
    pub number: u64,
    /// The time for which the event has waited on the minion, in milliseconds.
    pub age_ms: u64,
    /// The event's tag.
    pub tag: String,
    /// The job that has sent the event, according to the minion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    /// The event's data, in the envelope that names its sender.
    pub data: Opaque,
}

impl ProposedEvent {
    /// Prepares an event that the minion `sender` has `sent` for the log.
    pub fn new(sent: NumberedEvent, sender: &MinionId) -> Self {
        let NumberedEvent { number, age_ms, event } = sent;
        let data = event.envelope(sender).into();
        Self { number, age_ms, tag: event.tag, job: event.job, data }
    }
}

/// The identity of the events in a request of a stock minion, which sends a copy to each master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventCopy {
    /// The start event, which is published once for each process of the minion.
    Start {
        /// A number that differs for each process.
        process: u64,
    },
    /// Any other events. They are published as often as any single master has received them.
    Received {
        /// A hash of the events.
        digest: u64,
        /// The master that has received this copy.
        master: MasterId,
        /// A number by which a repetition of this copy is recognised. It stays the same when the
        /// master repeats its proposal, and when the minion sends the same event of a job again.
        number: u32,
    },
}

/// A command that opens or controls a job, or records its progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum JobCommand {
    /// Opens a job. Targeted minions whose keys are not accepted at this point of the log are not
    /// expected to return. The command is refused if no minion remains.
    Open {
        /// The job, signed by the master that received it. The state machine does not verify the
        /// signature, because the proposing master has checked the job.
        job: Signed<Job>,
    },
    /// Records that minions have accepted jobs, which means that they have stored them on disk.
    Accept {
        /// The acceptances, each as a job id and the minion's ordinal (its dense number).
        accepted: Vec<(JobId, Ordinal)>,
    },
    /// Records returns, or parts of large returns, from one or more minions.
    Record {
        /// Each part of a return, with the ordinal (dense number) of the minion that sent it.
        returns: Vec<(Ordinal, ProposedReturn)>,
    },
    /// Records that minions accepted jobs, and then records job returns, in a single log entry. The
    /// reply is [`Reply::Recorded`], with one outcome for each part of a return.
    Deliver {
        /// The acceptances, each as a job id and the minion's ordinal (its dense number).
        accepted: Vec<(JobId, Ordinal)>,
        /// Each part of a return, with the ordinal (dense number) of the minion that sent it.
        returns: Vec<(Ordinal, ProposedReturn)>,
    },
    /// Opens a batch job, which runs on a limited number of minions at a time. The state machine
    /// decides which minions run it next.
    OpenBatch {
        /// The job, signed by the master that received it. Its time to live covers the run on all
        /// minions.
        job: Signed<Job>,
        /// The batch size and the other rules for how the job advances through its minions.
        policy: BatchPolicy,
    },
    /// Pauses a batch job, so that no further minion starts it, or resumes the job. Repeating the
    /// command changes nothing.
    Pause {
        /// The id of the batch job.
        jid: JobId,
        /// Whether to pause the job (`true`) or resume it (`false`).
        paused: bool,
        /// The name of the operator who pauses or resumes the job.
        by: String,
    },
    /// Ends an open job for the minions that have not accepted it yet. The others continue, because
    /// only a minion can stop a job that it is running. Repeating the command changes nothing.
    End {
        /// The id of the job to end.
        jid: JobId,
        /// The name of the operator who ends the job.
        by: String,
    },
    /// Ends an open job's wait for some minions, which may still be running it. The command is
    /// refused unless the job waits for all of them.
    GiveUp {
        /// The id of the job.
        jid: JobId,
        /// The ids of the minions.
        minions: Vec<MinionId>,
    },
}

/// A command that changes mine data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MineCommand {
    /// Stores mine values from one minion. Each value has a stamp that orders the minion's reports,
    /// and is stored only if that stamp is newer than the stored one for its function.
    Report {
        /// The ordinal (dense number) of the reporting minion.
        minion: Ordinal,
        /// The reported mine values.
        reports: Vec<MineReport<Opaque>>,
    },
    /// Advances the stamps (version numbers) of mine values that minions reported again without a
    /// change. This keeps an older value that is still in transit from replacing the newer one.
    ///
    /// A stamp only advances if the stored value is still the one that the proposing master
    /// compared with.
    Affirm {
        /// The unchanged values, from one or more minions.
        affirmed: Vec<MineAffirmation>,
    },
}

/// A mine value that a minion reported again unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MineAffirmation {
    /// The ordinal (dense number) of the reporting minion.
    pub minion: Ordinal,
    /// The name of the mine function.
    pub function: String,
    /// The version stamp of the stored mine value that the proposing master found to be equal to
    /// the report.
    pub held: MineStamp,
    /// The version stamp of the new report, which replaces the stored stamp.
    pub stamp: MineStamp,
}

/// A command that changes the masters, the join tokens or the master list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MasterCommand {
    /// Creates the cluster. It is the first command in the log, and is refused if a cluster already
    /// exists.
    Bootstrap {
        /// The id of the new cluster.
        cluster: ClusterId,
        /// The CA's public key. At this point, the first master holds the entire private key.
        ca: PublicKey,
        /// A ciphertext that only the current state secret (the key that encrypts sensitive
        /// replicated data) can decrypt. Masters use it to verify their copy of that secret.
        #[serde(with = "serde_bytes")]
        secret_check: Vec<u8>,
        /// The CA's X.509 certificate, in PEM format.
        ca_certificate_pem: String,
        /// The initial master list. It contains only the first master, whose id is 1.
        master_list: Signed<MasterList>,
        /// The initial replicated settings, taken from the first master's YAML configuration.
        settings: Box<Settings>,
        /// The first master's feature level (the newest commands and formats that it supports),
        /// which becomes the cluster's level.
        level: u32,
    },
    /// Creates a token with which new masters can join. The replicated state stores only the hash
    /// of the token's secret.
    Token {
        /// The BLAKE3 hash of the text of the token's secret.
        #[serde(with = "serde_bytes")]
        secret_hash: [u8; 32],
        /// The token's lifetime, in milliseconds.
        ttl_ms: u64,
        /// The number of masters that may join with the token.
        uses: u32,
    },
    /// Consumes one use of a join token and assigns a master id. A repeated request with the same
    /// public key gets the same id, without consuming another use.
    ///
    /// Refused if the token is unknown, used up or expired, or if the name belongs to another key.
    Join {
        /// The BLAKE3 hash of the text of the join token's secret.
        #[serde(with = "serde_bytes")]
        secret_hash: [u8; 32],
        /// The name of the joining master.
        name: String,
        /// The public key of the joining master.
        public_key: PublicKey,
    },
    /// Records the next master list before it is signed. Signing with the CA's key takes a majority
    /// of the masters, and they sign only a list that is recorded this way. The signed list then
    /// follows as [`MasterCommand::MasterList`].
    ///
    /// Refused unless the list's version is exactly one above the stored version in the same
    /// generation. Also refused if another list is waiting to be signed. The master that lost the
    /// race then builds its list again.
    Plan {
        /// The new master list.
        master_list: MasterList,
    },
    /// Installs a new master list that is signed with the CA's key. Refused unless it has the
    /// stored list's cluster generation, and a version that is exactly one higher.
    MasterList {
        /// The new master list.
        master_list: Signed<MasterList>,
    },
    /// Assigns a new id to a listed master that lost its data and has proved its identity. A
    /// repeated request with the same key gets the same id.
    ///
    /// Refused if the master is not in the master list, or if the name or key belongs to another
    /// master.
    Rejoin {
        /// The master's previous id.
        former_id: MasterId,
        /// The master's name.
        name: String,
        /// The master's new public key.
        public_key: PublicKey,
    },
    /// Makes one master the only member of the cluster, after a restore or a recovery. It raises
    /// the cluster's generation, which fences off every other master.
    ///
    /// Open jobs are cancelled, and join tokens and all other masters are removed. Keys, minions,
    /// jobs, returns, mine values and the feature level are retained. The master writes this
    /// command into its log itself, next to the membership entry that makes it the only voter.
    ForceNewCluster {
        /// The cluster's id from now on. It is unchanged after a recovery, and new after a restore.
        cluster: ClusterId,
        /// The CA's X.509 certificate for that cluster id, in PEM format.
        ca_certificate_pem: String,
        /// A ciphertext that only this master's state secret (the key that encrypts sensitive
        /// replicated data) can decrypt.
        #[serde(with = "serde_bytes")]
        secret_check: Vec<u8>,
        /// The CA's public key from now on. It changes when a backup is restored for practice, so
        /// that no minion follows the copy.
        ca: PublicKey,
        /// The new master list, which contains only this master and has a higher generation. It
        /// also names the clusters that this one succeeds.
        master_list: Signed<MasterList>,
    },
}

/// A command that defines, controls or advances automations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum AutomationCommand {
    /// Replaces all definitions. One whose name and kind stay the same keeps its cursor.
    Push {
        /// All definitions, from now on.
        definitions: Vec<Definition>,
        /// The version of the definitions that the admin has seen. The command is refused with
        /// `Conflict` if that is not the current one. `None` skips the check.
        based_on: Option<u64>,
    },
    /// Pauses or resumes a definition. Repeating the command changes nothing.
    SetPaused {
        /// The name of the definition.
        id: AutomationId,
        /// Whether to pause it (`true`) or resume it (`false`).
        paused: bool,
    },
    /// Applies all of a step or nothing. It needs no request id, because its version is the fence.
    ///
    /// Refused with `Conflict` if the row has changed since the step was computed, and with `Limit`
    /// if the step may succeed later. An action that can never succeed is recorded as failed.
    Step(Step),
    /// Runs or starts an operator's runner call under that operator's permissions, and replies with
    /// [`Reply::Runner`].
    Run(RunnerAction),
    /// Runs actions in the place of failed ones, in one recorded reaction. Refused with `Conflict`
    /// unless each action, or its whole file, is recorded as failed.
    Retry {
        /// The name of the rule.
        id: AutomationId,
        /// The event to which the rule reacted, with the rules that led to it.
        cause: saltern_wire::event::Cause,
        /// The actions to run, each with its place in a reaction file.
        actions: Vec<(ActionSource, Action)>,
    },
    /// Moves the cursors of rules past events that do not concern them. Each item has a rule's
    /// name, the version of its row and its new cursor. An item with an old version is ignored.
    MoveCursors(Vec<(AutomationId, u64, saltern_wire::event::Cursor)>),
    /// Lets ordered jobs of rules expire for minions that have been offline for the job's time to
    /// live. Each item is a job and a minion. An item is ignored if the minion has accepted the job
    /// in the meantime.
    ExpireOffline(Vec<(JobId, Ordinal)>),
    /// Runs the schedule that the decision's cause names, outside of its times and under its own
    /// permissions. The run is recorded under this log entry's index.
    RunSchedule(Box<saltern_model::automation::step::Decision>),
    /// Makes the named schedule continue from the current time, whatever its next due time was.
    ResetSchedule(AutomationId),
    /// Starts a rollout under the operator's permissions, and replies with [`Reply::Runner`], which
    /// has its id.
    StartRollout {
        /// The plan and the options.
        spec: Box<RolloutSpec>,
        /// The waves, in order.
        waves: Vec<Wave>,
    },
    /// Approves, pauses, resumes, kills or unfreezes a rollout. The operator must be allowed to
    /// apply its plan to all of its minions.
    ControlRollout {
        /// The id of the rollout.
        id: JobId,
        /// The command.
        control: RolloutControl,
    },
}

/// A command that freezes or unfreezes minions, or unfreezes the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FreezeCommand {
    /// The ordinals (dense numbers) of the minions.
    #[serde(with = "saltern_wire::job::bitmap")]
    pub minions: RoaringBitmap,
    /// The target expression that selected the minions, for the audit log.
    pub target: String,
    /// The change to make.
    pub action: FreezeAction,
}

/// The change that a [`FreezeCommand`] makes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FreezeAction {
    /// Freezes the minions. This replaces the same operator's earlier freezes of these minions.
    Freeze {
        /// The reason, as one line.
        reason: String,
        /// The duration in milliseconds, or `None` for a freeze that lasts until it is lifted.
        duration_ms: Option<u64>,
        /// Whether the freeze blocks only automatic runs.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        automatic: bool,
    },
    /// Lifts the operator's own freezes from the minions. Refused if that would change nothing.
    Unfreeze {
        /// Whether to lift other operators' freezes, too.
        force: bool,
    },
    /// Lifts the freeze that a restore or a recovery has put on the cluster. The command's minions
    /// and target are ignored.
    UnfreezeCluster,
}

/// A command that sends an event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum EventCommand {
    /// Sends an event in the name of [`Proposal::actor`], and replies with [`Reply::Sent`]. Refused
    /// if the tag is reserved for the cluster.
    Send {
        /// The event's tag.
        tag: String,
        /// The event's data, which must be a mapping.
        data: Opaque,
    },
}

/// A command that changes the replicated settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SettingsCommand {
    /// Changes one setting.
    Set {
        /// The name of the setting.
        name: String,
        /// The setting's new value.
        value: Value,
    },
}

/// A command that rotates the state secret or redistributes the shares of the CA's private key.
///
/// The state secret encrypts sensitive data in the replicated state. Neither it nor the key shares
/// ever appear in the log, which holds only ciphertexts and public values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretCommand {
    /// Requests a new state secret (the key that encrypts sensitive replicated data) to replace the
    /// one numbered `epoch`. Changes nothing if that secret has already been replaced.
    Want {
        /// The number of the state secret to replace.
        epoch: u64,
    },
    /// Announces a newly generated candidate for the next state secret, the key that encrypts
    /// sensitive replicated data. It replaces any earlier candidate, and masters store only the
    /// announced one.
    ///
    /// Refused unless a new secret with that number was requested, and a master in the current
    /// master list signed for it.
    Draw(crate::secret::DrawnSecret),
    /// Activates the new state secret (the key that encrypts sensitive replicated data) that the
    /// last [`Self::Draw`] announced, once a majority of the voters has it on disk. Unused join
    /// tokens become invalid.
    ///
    /// Refused for any other secret, and if a master has been removed since the `Draw`.
    Rotate {
        /// The number of the new state secret.
        epoch: u64,
        /// A ciphertext that only the new state secret can decrypt.
        #[serde(with = "serde_bytes")]
        secret_check: Vec<u8>,
    },
    /// Starts to redistribute the CA's private key among `holders`, a majority of whom can then
    /// sign. Replaces any redistribution in progress.
    ///
    /// The dealers are current holders, each of which splits its own share among the new holders.
    /// Refused if the dealers' shares do not make up the key, or if their public commitments do not
    /// match their shares. Also refused if a holder is not a master, or if there are fewer holders
    /// than the master list requires.
    Share {
        /// The masters that hold shares of the CA's key now, and that split them into the new
        /// shares. There are as many as are needed to sign, so their shares make up the key.
        dealers: Vec<MasterId>,
        /// The masters that will hold the new shares.
        holders: Vec<MasterId>,
        /// The sequence number of this redistribution of the CA's key, to which `commitments` are
        /// bound. The command is refused unless it is the next number.
        number: u64,
        /// The public values with which the new key shares can be verified, one commitment for each
        /// master in `dealers`, in the same order.
        commitments: Vec<DealerCommitment>,
    },
    /// Records that a master sent invalid shares while the CA's key was being redistributed.
    /// Operators can then see it, and leaders prefer other masters for the next attempt.
    Accuse(Accusation),
    /// Completes a redistribution of the shares of the CA's key, once as many new holders as are
    /// needed to sign have their shares on disk. Refused if the shares do not belong to the CA's
    /// key.
    Shared {
        /// The masters that now hold shares of the CA's key.
        holders: Holders,
    },
}

/// A command that changes the access rules, API tokens, logins or web sessions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "these commands are rare")]
pub enum AccessCommand {
    /// Creates an API token, and replies with [`Reply::Token`]. Refused if another token has the
    /// same name or id.
    Create {
        /// The id of the new token.
        id: TokenId,
        /// The public key with which the token is verified.
        public_key: PublicKey,
        /// The token's name.
        name: String,
        /// The token's permissions.
        grant: Grant,
        /// The token's lifetime, in milliseconds.
        ttl_ms: u64,
    },
    /// Revokes an API token and its logins immediately. Jobs that were opened with it end for the
    /// minions that have not accepted them yet. Refused if the token does not exist.
    Revoke {
        /// The id of the token to revoke.
        id: TokenId,
    },
    /// Records that an operator signed out of the web UI, which invalidates every copy of the
    /// session's cookie.
    SignOut {
        /// The id of the web session.
        #[serde(with = "serde_bytes")]
        session: [u8; 16],
        /// The time at which the session would have expired. The sign-out is stored until then.
        until: LogicalTime,
        /// The API token of the session, which pays for the sign-out. The bootstrap token has none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        token: Option<TokenId>,
    },
    /// Replaces the access rules, and computes the grant of every user again. A user whom no rule
    /// matches is revoked, and work that is no longer allowed ends as after a revocation.
    SetRules {
        /// The new rules.
        rules: AccessRules,
    },
    /// Records a sign-in that the proposing master has verified. For a user, it creates or updates
    /// the user's token. Repeating the command is harmless.
    ///
    /// Replies with [`Reply::Token`], which has the expiry of the login, or without one that of the
    /// owner. Refused with `Denied` if the owning token has ended, or if no rule matches the user.
    /// Such a user also loses all earlier logins.
    LogIn {
        /// The user or token that signs in.
        owner: LoginOwner,
        /// The login to add. A user of the Unix socket needs none.
        login: Option<LoginKey>,
    },
    /// Deletes a login, if it exists. The work that was started with it goes on.
    LogOut {
        /// The id of the login.
        id: TokenId,
    },
}

/// The user or token whose name and permissions a login has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginOwner {
    /// A user. [`AccessRules::relevant`] keeps the identity small enough for the log.
    User(Identity),
    /// An ordinary API token.
    Token(TokenId),
}

impl LoginOwner {
    /// Returns the id of the token that owns the login.
    pub fn token_id(&self) -> TokenId {
        match self {
            Self::User(identity) => identity.token_id(),
            Self::Token(id) => *id,
        }
    }
}

/// The id and the public key of a new login. Its secret never enters the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginKey {
    /// The id of the login.
    pub id: TokenId,
    /// The public key with which the secret is verified.
    pub public_key: PublicKey,
}

/// A command that audits an operator's action, or attempted action, that has no command of its own.
/// Operators' other commands are audited automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditCommand {
    /// Adds an entry to the audit log, attributed to the operator in [`Proposal::actor`]. Does
    /// nothing if that is `None`.
    Note {
        /// The name of the action, such as `backup.save` or `drill.run`.
        action: String,
        /// A description of the object that the action applied to.
        target: String,
        /// The reason why the action failed, or another note on its result. It is `None` if the
        /// action simply succeeded.
        outcome: Option<String>,
    },
    /// Is always refused, and so stores `refusal` as the response to its request. A master proposes
    /// this in place of a deletion whose target it cannot find, so that a retry spares a successor
    /// of that target.
    Refuse {
        /// The name of the action, such as `token.revoke`.
        action: String,
        /// The name of the missing object.
        target: String,
        /// The response.
        refusal: Box<CommandError>,
    },
}

impl Command {
    /// Builds an [`AuditCommand::Refuse`].
    pub fn refuse(action: &str, target: String, refusal: impl Into<CommandError>) -> Self {
        let refusal = Box::new(refusal.into());
        Self::Audit(AuditCommand::Refuse { action: action.to_owned(), target, refusal })
    }
}

/// The result of applying a command. It is the same on every replica.
pub type Applied = Result<Reply, CommandError>;

/// The reply to a command that was applied successfully.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// The command succeeded and has no data to return.
    Done,
    /// The records of the minion keys that changed. For deleted keys, these are the records before
    /// deletion.
    Keys(Vec<saltern_model::key::KeyRecord>),
    /// Whether each claim has won, in the order of the command. If the list is shorter, the other
    /// claims are undecided and have to be proposed again.
    Claimed(Vec<bool>),
    /// The job was opened.
    Opened {
        /// The job's id.
        jid: JobId,
        /// The minions that the job is for, sorted by id.
        minions: Vec<MinionId>,
    },
    /// The outcome for each submitted part of a return, in the order of submission.
    Recorded(Vec<saltern_wire::job::ReturnVerdict>),
    /// An event was stored.
    Sent {
        /// The event's id.
        event: saltern_wire::event::Cursor,
        /// Whether an earlier request with the same delivery id had already stored the event.
        repeated: bool,
    },
    /// A joining master was assigned an id.
    Joined {
        /// The assigned master id.
        master: MasterId,
    },
    /// A runner call has returned, or was started.
    Runner(ActionOutcome),
    /// A token or a login was created.
    Token {
        /// The time at which the token expires.
        expires: LogicalTime,
    },
    /// An API token was revoked. This was its record.
    Revoked(Box<RevokedToken>),
    /// Minions were frozen or unfrozen.
    Freezes(Box<FreezeReceipt>),
    /// An environment was frozen or rolled back while this work could start minions with it. The
    /// work is paused if its kind allows that. Without such work, the reply is `Done`.
    OpenWork(Vec<saltern_model::open_work::OpenWork>),
}

/// The state in which a [`FreezeCommand`] has left its minions. It is stored for retries, so it
/// holds ordinals instead of the much larger ids.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FreezeReceipt {
    /// The time at which the command was applied.
    pub(crate) time: LogicalTime,
    /// The freezes that cover any of the minions, oldest first.
    pub(crate) freezes: Vec<CoveringFreeze>,
    /// The minions that no operator's freeze covers.
    #[serde(with = "saltern_wire::job::bitmap")]
    pub(crate) unfrozen: RoaringBitmap,
    /// The open jobs, of any function, that one of the `unfrozen` minions has not accepted.
    pub(crate) waiting_jobs: Vec<JobId>,
}

/// A freeze, with those minions of a [`FreezeCommand`] that it covers. The freeze of the cluster
/// lists none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct CoveringFreeze {
    pub(crate) freeze: Freeze,
    #[serde(with = "saltern_wire::job::bitmap")]
    pub(crate) minions: RoaringBitmap,
}

/// The fields of a [`TokenRecord`] in a form that can be stored, which has no flattened field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedToken {
    /// The token's id.
    pub id: TokenId,
    /// The token's name.
    pub name: String,
    grant: Grant,
    created: LogicalTime,
    created_by: String,
    expires: LogicalTime,
    identity: Option<Identity>,
}

impl From<TokenRecord> for RevokedToken {
    fn from(record: TokenRecord) -> Self {
        let TokenRecord { id, name, grant, created, created_by, expires, identity } = record;
        Self { id, name, grant, created, created_by, expires, identity }
    }
}

impl From<RevokedToken> for TokenRecord {
    fn from(token: RevokedToken) -> Self {
        let RevokedToken { id, name, grant, created, created_by, expires, identity } = token;
        Self { id, name, grant, created, created_by, expires, identity }
    }
}

/// A notification to the rest of a master about a change that a command made.
///
/// Effects are only hints, and the tables are authoritative. A subscriber that has fallen behind
/// reads the tables, and a repeated effect is harmless.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// A minion key was submitted, changed its status or was deleted.
    Key {
        /// The key's current record, or its last record if it was deleted.
        record: Box<saltern_model::key::KeyRecord>,
        /// Whether the key was deleted.
        deleted: bool,
    },
    /// A job was opened.
    JobOpened {
        /// The signed job.
        job: Signed<Job>,
        /// The job's id.
        jid: JobId,
    },
    /// Minions accepted jobs.
    JobAccepted {
        /// The acceptances, each as a job id and the minion's ordinal (its dense number).
        accepted: Vec<(JobId, Ordinal)>,
    },
    /// A complete return was recorded for the first time, or replaced the status `expired` or
    /// `unreachable`.
    Returned {
        /// The job's id.
        jid: JobId,
        /// The minion's ordinal.
        ordinal: Ordinal,
        /// The recorded return, or `None` if it is packed, has several parts or is unusable. Such a
        /// return is read from the tables.
        record: Option<Box<OpaqueReturn>>,
    },
    /// A minion's part in a job ended without a return, for example because the job expired.
    Settled {
        /// The job's id.
        jid: JobId,
        /// The minion's ordinal (its dense number).
        ordinal: Ordinal,
        /// The minion's final status: expired, unreachable, cancelled, skipped or killed.
        progress: saltern_wire::job::Progress,
    },
    /// Minions got their turn in a batch job, which runs on only a limited number at a time, so
    /// masters may now offer them the job.
    Released {
        /// The job's id.
        jid: JobId,
        /// The ordinals (dense numbers) of the minions that may now run the batch job.
        ordinals: RoaringBitmap,
    },
    /// A job's status changed. An operator paused, resumed or ended the job, or it ended because a
    /// minion failed, or paused because a minion was lost.
    JobStatusChanged {
        /// The job's id.
        jid: JobId,
        /// The job's new status.
        status: JobStatus,
        /// The name of the operator, or `None` if the job's own policy paused or ended it.
        by: Option<String>,
    },
    /// Every targeted minion of a job has returned or reached another final status.
    JobDone {
        /// The job's id.
        jid: JobId,
    },
    /// A minion reported its grains.
    Facts {
        /// The minion whose grains were stored.
        minion: MinionId,
    },
    /// Mine values of a minion were stored.
    Mine {
        /// The minion that reported the values.
        minion: MinionId,
        /// The mine functions whose values were stored.
        functions: Vec<String>,
    },
    /// The master list changed.
    MasterList {
        /// The new master list.
        master_list: Signed<MasterList>,
    },
    /// A setting changed.
    Settings {
        /// The settings that changed, with their new values.
        changed: ChangedSettings,
    },
    /// An environment of files or pillar changed.
    Files {
        /// The tree (files or pillar) to which the environment belongs.
        tree: TreeKind,
        /// The environment that changed.
        environment: Environment,
        /// The environment's new git commit, or `None` if the environment was removed.
        commit: Option<ObjectId>,
        /// Whether `commit` was only staged, so that the current revision has not changed.
        is_staged: bool,
    },
    /// A freeze began, was lifted from minions, or expired.
    Freeze {
        /// The kind of change.
        change: FreezeChange,
        /// The freeze that changed.
        freeze: Box<Freeze>,
        /// The part of the cluster that the freeze covers.
        scope: FreezeScope,
        /// The ordinals (dense numbers) of the minions that the change affects.
        minions: RoaringBitmap,
        /// The name of the operator, or `None` for an expiry or a restore.
        by: Option<String>,
    },
    /// An event was sent. The state machine stores it with the other events of the log entry.
    Event(Box<saltern_model::event::SentEvent>),
    /// An automation was defined, edited, paused, resumed or deleted, or it took a step.
    Automation {
        /// The name of the automation.
        id: AutomationId,
    },
    /// A jump of the masters' clocks was recorded, corrected or confirmed. This changes which open
    /// jobs may be offered, and until when.
    ClockChanged,
    /// A snapshot replaced all tables, or a bad row was discarded. Anything may have changed, and
    /// no other effects report the details, so subscribers must read the tables again.
    SnapshotInstalled,
}

#[cfg(test)]
saltern_formats::fixtures!(saltern_wire::codec, "store-proposal" => Proposal, "store-proposal-envelope" => Envelope);
