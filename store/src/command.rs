//! Every change of the truth, on one page. A new command is one variant here and one file in
//! [`crate::machine`].
//!
//! A [`Proposal`] is what goes into the replicated log. Its encoding is `{version, kind, body}`
//! with named fields; variants are known by name, so they are never renamed, and fields are only
//! added, with a default.

use roaring::RoaringBitmap;
use saltern_wire::access::{Actor, Grant, TokenId};
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::batch::{BatchPolicy, JobStatus};
use saltern_wire::codec::Encoded;
use saltern_wire::crypto::threshold::{Accusation, DealerCommitment, Holders};
use saltern_wire::crypto::{Fingerprint, PublicKey, Signed};
pub use saltern_wire::environment::FilesCommand;
use saltern_wire::files::{Environment, ObjectId, TreeKind};
use saltern_wire::job::{Job, ReturnPart};
use saltern_wire::master::MasterList;
use saltern_wire::mine::{MineReport, MineStamp};
use saltern_wire::settings::Settings;
use saltern_wire::{
    ClusterId, JobId, LogicalTime, Map, MasterId, MinionId, Ordinal, RequestId, Value,
};
use serde::{Deserialize, Serialize};

/// One entry of the replicated log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Proposal {
    /// Names the write: applying a second proposal of the same name answers what the first one did.
    /// `None` for commands that are harmless to repeat by themselves (returns, acceptance, ticks).
    #[serde(default)]
    pub request: Option<RequestId>,
    /// The master that took it.
    pub by: MasterId,
    /// The leader's stamp. Apply takes the larger of this and the last time + 1 µs.
    pub stamp: LogicalTime,
    /// What to change.
    pub command: Command,
    /// On whose behalf. `None`: on the master's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<Actor>,
}

impl Encoded for Proposal {
    const KIND: u8 = 60;
}

/// A change of the truth.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Nothing but time passes: expiry and retention happen.
    Tick,
    /// Minion keys.
    Key(KeyCommand),
    /// What minions are.
    Minion(MinionCommand),
    /// Jobs and returns.
    Job(JobCommand),
    /// Mine data.
    Mine(MineCommand),
    /// Masters, join tokens, the master list.
    Master(MasterCommand),
    /// Replicated settings.
    Settings(SettingsCommand),
    /// Raises the cluster's feature level: every voter runs a build that knows it. One that is
    /// reached already changes nothing; a replica whose build does not know it stops.
    Level {
        /// The level from here on.
        level: u32,
    },
    /// The state secret.
    Secret(SecretCommand),
    /// Tokens of the operators' API.
    Access(AccessCommand),
    /// An operator's action that has no command of its own.
    Audit(AuditCommand),
    /// Environments of files and pillar.
    Files(FilesCommand),
    /// Labels and secrets.
    Pillar(crate::pillar::PillarCommand),
}

/// Minion keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum KeyCommand {
    /// A minion showed a key that the truth does not hold. Becomes pending, or denied if the id
    /// belongs to another key, or accepted if the setting `auto_accept` says so. Repeating it
    /// changes nothing.
    Submit {
        /// Whose it says it is.
        minion: MinionId,
        /// The key.
        public_key: PublicKey,
        /// The address that it came from, or the /64 network of an IPv6 one: pending keys are
        /// limited for each. Absent if the master does not know.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        source: Option<String>,
    },
    /// Two agents worked under an accepted key at one time. Repeating it changes nothing; the next
    /// decision on the key ends it.
    Cloned {
        /// Whose key.
        minion: MinionId,
        /// The key.
        public_key: PublicKey,
    },
    /// Enrolment tokens and `autosign_grains`.
    Enrolment(saltern_wire::enrolment::EnrolmentCommand),
    /// Accepts exactly these keys. A key that is no longer there, or is another one by now, is
    /// skipped.
    Accept {
        /// Which keys.
        keys: Vec<(MinionId, Fingerprint)>,
        /// Which operator.
        by: String,
    },
    /// Remembers and refuses exactly these keys; ends their sessions.
    Reject {
        /// Which keys.
        keys: Vec<(MinionId, Fingerprint)>,
        /// Which operator.
        by: String,
    },
    /// Forgets exactly these keys; ends their sessions. The minion may enrol again.
    Delete {
        /// Which keys.
        keys: Vec<(MinionId, Fingerprint)>,
        /// Which operator.
        by: String,
    },
}

/// What minions are.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MinionCommand {
    /// A minion's grains, whole. Also says which incarnation reported them.
    Facts {
        /// Which minion.
        minion: MinionId,
        /// Its incarnation.
        incarnation: u64,
        /// Its program version.
        version: String,
        /// The grains.
        facts: Map,
    },
}

/// Jobs and returns.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum JobCommand {
    /// Opens a job. Targets that are not accepted at this point of the log are dropped from those
    /// expected to answer; none left is a refusal.
    Open {
        /// The job, signed by the master that took it. Apply reads it with `peek`: the proposing
        /// master checked it.
        job: Signed<Job>,
    },
    /// Minions that have the job on their disk.
    Accept {
        /// Which minion accepted which job.
        accepted: Vec<(JobId, Ordinal)>,
    },
    /// Parts of returns, from one or many minions.
    Record {
        /// Which minion returned what.
        returns: Vec<(Ordinal, ReturnPart)>,
    },
    /// Both in one entry: first the acceptances, then the returns. Replied as
    /// [`JobCommand::Record`] is.
    Deliver {
        /// Which minion accepted which job.
        accepted: Vec<(JobId, Ordinal)>,
        /// Which minion returned what.
        returns: Vec<(Ordinal, ReturnPart)>,
    },
    /// Opens a job that goes to so many of its minions at a time. Otherwise as `Open`. Whose turn
    /// it is, apply decides.
    #[serde(rename = "Roll")]
    OpenBatch {
        /// The job, signed by the master that took it. Its time to live is that of the whole round.
        job: Signed<Job>,
        /// How it goes round.
        #[serde(rename = "rolling")]
        policy: BatchPolicy,
    },
    /// Pauses a batch job, so that no new turn begins, or resumes it. Repeating it changes nothing.
    Pause {
        /// Which job.
        jid: JobId,
        /// Whether it rests from here on.
        paused: bool,
        /// Which operator.
        by: String,
    },
    /// Ends an open job for the minions that have not accepted it. The others go on: only a minion
    /// can stop what it runs. Repeating it changes nothing.
    End {
        /// Which job.
        jid: JobId,
        /// Which operator.
        by: String,
    },
}

/// Mine data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MineCommand {
    /// Reports of one minion. Each is taken only if its stamp is above the held one of that
    /// function.
    Report {
        /// Which minion.
        minion: Ordinal,
        /// The reports.
        reports: Vec<MineReport>,
    },
    /// Minions reported again what the truth holds: only the stamp rises, so that an older value
    /// that is still on its way never takes the newer one's place. Taken only where the truth still
    /// holds what the proposing master saw.
    Affirm {
        /// Of one or many minions.
        affirmed: Vec<MineAffirmation>,
    },
}

/// A mine value that a minion reported again unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MineAffirmation {
    /// Which minion.
    pub minion: Ordinal,
    /// The function.
    pub function: String,
    /// The stamp of the value that the proposing master compared with.
    pub held: MineStamp,
    /// The stamp of the report.
    pub stamp: MineStamp,
}

/// Masters, join tokens, the master list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MasterCommand {
    /// The very first command: makes the cluster. Refused if there is one.
    #[serde(rename = "Found")]
    Bootstrap {
        /// Its name.
        cluster: ClusterId,
        /// The CA's public key. The first master holds all of the secret one.
        ca: PublicKey,
        /// What the state secret in force opens, and no other one.
        #[serde(with = "serde_bytes")]
        secret_check: Vec<u8>,
        /// The CA's X.509 certificate, PEM.
        ca_certificate_pem: String,
        /// The master list with the first master, whose id is 1.
        #[serde(rename = "directory")]
        master_list: Signed<MasterList>,
        /// What YAML seeded.
        settings: Box<Settings>,
        /// The first master's feature level, which is the cluster's from here on.
        level: u32,
    },
    /// Makes a join token. The truth holds BLAKE3 of its secret only.
    Token {
        /// BLAKE3 of the secret's text.
        #[serde(with = "serde_bytes")]
        secret_hash: [u8; 32],
        /// How long it is good for, in milliseconds.
        ttl_ms: u64,
        /// How many masters may use it.
        uses: u32,
    },
    /// Uses a join token and gives out a master id. The same public key asking again gets the same
    /// id without a use. Refused: an unknown, used up or expired token; a name that another key
    /// holds.
    Join {
        /// BLAKE3 of the secret's text.
        #[serde(with = "serde_bytes")]
        secret_hash: [u8; 32],
        /// The joiner's name.
        name: String,
        /// The joiner's key.
        public_key: PublicKey,
    },
    /// Decides on a new master list. A majority of the masters signs nothing but what stands here,
    /// and the signed one follows with [`MasterCommand::MasterList`]. Refused unless its version is
    /// exactly one above the held one of its generation, or if another one waits to be signed: the
    /// master that lost the race builds it anew.
    Plan {
        /// The new master list.
        #[serde(rename = "directory")]
        master_list: MasterList,
    },
    /// Puts a new master list in place, signed with the CA's key. Refused unless its version is
    /// exactly one above the held one of its generation.
    #[serde(rename = "Directory")]
    MasterList {
        /// The new master list.
        #[serde(rename = "directory")]
        master_list: Signed<MasterList>,
    },
    /// Gives out a fresh id for a master of the master list that lost its data and proved who it
    /// was. The same key asking again gets the same id. Refused: a master that is not in the master
    /// list; a name or key that another one holds.
    Rejoin {
        /// The id that it had.
        gone: MasterId,
        /// Its name.
        name: String,
        /// Its fresh key.
        public_key: PublicKey,
    },
    /// A master carries the truth on alone, after a restore or a recovery: raises the generation,
    /// which fences every other master. Open jobs are cancelled, join tokens and all other masters
    /// are forgotten; keys, minions, jobs, returns and mine values stay. Written into the log by
    /// that master itself, beside the membership that makes it the only voter.
    #[serde(rename = "Refound")]
    ForceNewCluster {
        /// The cluster's name from now on: the same after a recovery, a fresh one after a restore.
        cluster: ClusterId,
        /// The CA's X.509 certificate under that name, PEM.
        ca_certificate_pem: String,
        /// What the state secret of this master opens, and no other one.
        #[serde(with = "serde_bytes")]
        secret_check: Vec<u8>,
        /// The CA's public key, if it is another one: of a truth that was restored for practice,
        /// which no minion follows.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ca: Option<PublicKey>,
        /// The feature level that it brings: that of the build that wrote it.
        level: u32,
        /// The master list with that master alone, of a higher generation. Names the clusters that
        /// it succeeds.
        #[serde(rename = "directory")]
        master_list: Signed<MasterList>,
    },
}

/// Replicated settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SettingsCommand {
    /// Changes one setting.
    Set {
        /// Which.
        name: String,
        /// To what.
        value: Value,
    },
}

/// The state secret and the shares of the CA's key. They never are in the log, only what they seal
/// and their public halves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretCommand {
    /// Asks for a new secret in the place of number `epoch`. Changes nothing if that one has been
    /// followed already.
    Want {
        /// The number of the secret that is to go.
        epoch: u64,
    },
    /// Commits the cluster to the next secret, in the place of one that was drawn before. Masters
    /// keep no other secret. Refused unless that secret is wanted, and a master of the current
    /// master list signed for it.
    Draw(crate::secret::DrawnSecret),
    /// Puts the secret of the last `Draw` in force, once a majority of the voters holds it on disk.
    /// Join tokens that were not used yet end. Refused for any other secret, and if a master was
    /// removed since the `Draw`.
    Rotate {
        /// The number of the new secret.
        epoch: u64,
        /// What it opens, and no other one.
        #[serde(with = "serde_bytes")]
        secret_check: Vec<u8>,
    },
    /// The CA's key is to be held by these masters from now on, a majority of which signs. Replaces
    /// a sharing that is under way. Refused: dealers that do not make up the key, holders that are
    /// no masters, fewer holders than the master list calls for, commitments that do not fit the
    /// dealers' shares.
    Share {
        /// Holders whose shares make up the key, as many as have to sign together.
        dealers: Vec<MasterId>,
        /// Who is to hold shares.
        holders: Vec<MasterId>,
        /// The number for which the dealers made their commitments. Refused unless it is the next
        /// one.
        #[serde(default)]
        number: u64,
        /// One commitment for each dealer, in their order.
        #[serde(default)]
        commitments: Vec<DealerCommitment>,
    },
    /// Records that a holder of the CA's key dealt wrongly, so that operators see it and leaders
    /// prefer other dealers.
    Accuse(Accusation),
    /// Puts the sharing that is under way in force: so many of its holders as have to sign together
    /// have their shares on disk. Refused if these are not shares of the CA's key.
    Shared {
        /// Who holds shares now.
        holders: Holders,
    },
}

/// Tokens of the operators' API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessCommand {
    /// Makes a token. Refused: a name or an id that another one has. Replied by [`Reply::Token`].
    Create {
        /// Which token.
        id: TokenId,
        /// What checks it.
        public_key: PublicKey,
        /// Its name.
        name: String,
        /// What it may.
        grant: Grant,
        /// How long it is good for, in milliseconds.
        ttl_ms: u64,
    },
    /// Ends a token at once, and the jobs that were opened under it for minions that have not
    /// accepted them. Refused if there is none.
    Revoke {
        /// Which token.
        id: TokenId,
    },
    /// An operator signed out of the web page: every copy of the session's cookie is invalid.
    SignOut {
        /// Which session.
        #[serde(with = "serde_bytes")]
        session: [u8; 16],
        /// When it would have ended by itself; until then this is remembered.
        until: LogicalTime,
    },
}

/// What an operator did, or tried to do, without a command. Operators' commands are audited
/// automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditCommand {
    /// Puts one entry into the audit log; the proposal's actor is who did it. Without one, nothing
    /// is noted.
    Note {
        /// What, e.g. `snapshot.save` or `drill.run`.
        action: String,
        /// To what, in words.
        target: String,
        /// Why not, or how it went; `None` if it was done.
        outcome: Option<String>,
    },
}

/// What apply answers. The same on every replica.
pub type Applied = Result<Reply, CommandError>;

/// The answer of a command that was carried out.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// Nothing more to say.
    Done,
    /// The keys that changed, as they are now (as they were, for delete).
    Keys(Vec<saltern_wire::key::KeyRecord>),
    /// The job is open for so many minions: the ids it is for, in order.
    Opened {
        /// Its name.
        jid: JobId,
        /// For whom it is, sorted by id.
        minions: Vec<MinionId>,
    },
    /// One verdict a part, in order.
    Recorded(Vec<saltern_wire::job::Recorded>),
    /// The id of a joining master.
    Joined {
        /// Its id.
        master: MasterId,
    },
    /// A token's end.
    Token {
        /// When it ends.
        expires: LogicalTime,
    },
}

/// Why a command changed nothing. A refusal is a value of the truth: the same on every replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CommandError {
    /// The command is wrong and stays wrong.
    #[error("{0}")]
    Invalid(String),
    /// There is no such thing.
    #[error("{0}")]
    NotFound(String),
    /// The target matches no accepted minion.
    #[error("no accepted minion is among the targets")]
    NoTargets,
    /// What the truth holds now stands against it.
    #[error("{0}")]
    Conflict(String),
    /// A limit of the truth.
    #[error("{0}")]
    Limit(String),
    /// The join token is unknown, used up or expired.
    #[error("{0}")]
    Token(String),
    /// The actor lacks the permission.
    #[error("{0}")]
    Denied(String),
    /// The caller has used the request id for a different request.
    #[error(
        "this request id was already used for a different request, so nothing was done: \
         repeat that request unchanged, or use a new id"
    )]
    RequestIdReused,
}

/// What a command did that subscribers may want to know. Effects are hints: tables are facts, a
/// lost effect is repaired by a sweep and a repeated one is harmless.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// A key was submitted, decided or deleted.
    Key {
        /// The record as it is now; as it was, if deleted.
        record: Box<saltern_wire::key::KeyRecord>,
        /// Whether it is gone.
        deleted: bool,
    },
    /// A job was opened.
    JobOpened {
        /// The job.
        job: Signed<Job>,
        /// Its name.
        jid: JobId,
    },
    /// Minions accepted jobs.
    JobAccepted {
        /// Which minion accepted which job.
        accepted: Vec<(JobId, Ordinal)>,
    },
    /// A whole return was recorded for the first time, or replaced `expired` or `unreachable`.
    Returned {
        /// The record.
        record: Box<saltern_wire::job::ReturnRecord>,
    },
    /// A minion was settled without a return: expired, unreachable, skipped or killed.
    Settled {
        /// Which job.
        jid: JobId,
        /// Which minion.
        ordinal: Ordinal,
        /// Expired, unreachable, cancelled, skipped or killed.
        progress: saltern_wire::job::Progress,
    },
    /// Minions whose turn in a batch job has come: from now on they may be offered it.
    Released {
        /// Which job.
        jid: JobId,
        /// Whose turn it is.
        ordinals: RoaringBitmap,
    },
    /// An operator paused, resumed or ended a job, or it ended at a minion that failed, or paused
    /// at one that was lost.
    JobStands {
        /// Which job.
        jid: JobId,
        /// How it stands now.
        stand: JobStatus,
        /// Which operator; `None` if the job's own rule paused or ended it.
        by: Option<String>,
    },
    /// Every targeted minion of the job is settled.
    JobDone {
        /// Which job.
        jid: JobId,
    },
    /// A minion reported its grains.
    Facts {
        /// Which minion.
        minion: MinionId,
    },
    /// A mine value was taken.
    Mine {
        /// Which minion.
        minion: MinionId,
        /// Of which functions.
        functions: Vec<String>,
    },
    /// The master list changed.
    MasterList {
        /// The new one.
        master_list: Signed<MasterList>,
    },
    /// A setting changed.
    Settings {
        /// All of them now.
        settings: Box<Settings>,
    },
    /// An environment changed.
    Files {
        /// Files or pillar.
        tree: TreeKind,
        /// Which environment.
        environment: Environment,
        /// Its revision now; `None` if it was removed.
        commit: Option<ObjectId>,
    },
    /// A snapshot took the place of all tables: anything may have changed, and no other effect says
    /// what. A subscriber to effects reads the tables anew.
    Replaced,
}

impl From<CommandError> for ApiError {
    fn from(refused: CommandError) -> Self {
        let code = match &refused {
            CommandError::Invalid(_) => ApiErrorCode::Invalid,
            CommandError::NotFound(_) => ApiErrorCode::NotFound,
            CommandError::NoTargets => ApiErrorCode::NoMatch,
            CommandError::Conflict(_) | CommandError::RequestIdReused => ApiErrorCode::Conflict,
            CommandError::Limit(_) => ApiErrorCode::Busy,
            CommandError::Token(_) => ApiErrorCode::Denied,
            CommandError::Denied(_) => ApiErrorCode::Forbidden,
        };
        Self::new(code, refused.to_string())
    }
}
