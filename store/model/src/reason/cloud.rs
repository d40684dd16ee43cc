//! The errors and remarks of operations on cloud machines.

use super::{Message, Reason};
use crate::cloud::operation::{MachineTask, TaskStatus};
use crate::cloud::{MACHINES_MAX, NOT_ATTEMPTED, Operation, Orphan, ProviderRef};
use saltern_wire::time::human_millis;
use saltern_wire::{JobId, MinionId, Value};
use serde::{Deserialize, Serialize};

/// An error or a remark of an operation on cloud machines, or of one of its tasks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CloudReason {
    #[error("cannot look up profile {profile:?}: {reason}")]
    ProfileUnknown { profile: String, reason: Box<Reason> },
    #[error(
        "no cloud minion serves a profile called {profile:?}; see `saltern machine providers`, and \
         check that the `target` of its provider is in the setting cloud_minions"
    )]
    ProfileNotServed { profile: String },
    #[error(
        "both {first} and {second} serve the profile {profile:?}; name one of them as the `target` \
         of provider {provider}"
    )]
    ProfileServedTwice { profile: String, provider: String, first: MinionId, second: MinionId },
    #[error("{minion} has not reported its provider {provider}; this is a bug")]
    ProviderNotReported { minion: MinionId, provider: String },
    #[error(
        "the name {name} is in the setting cloud_minions; create the machine first, and add it to \
         the setting afterwards"
    )]
    NameOfCloudMinion { name: MinionId },
    #[error("the name differs from machine {other} only in case; choose another")]
    NameDiffersInCase { other: MinionId },
    #[error(
        "the name {name} has a minion key, but is not a machine of this cluster; choose another \
         name, or delete the key with `saltern key delete {name}`"
    )]
    NameTaken { name: MinionId },
    #[error(
        "a machine of this name already exists with provider {} on {}; choose another name, or \
         destroy that machine first",
        provider.name,
        provider.target
    )]
    OtherProvider { provider: ProviderRef },
    #[error(
        "a machine of this name already exists with profile {profile}; choose another name, or \
         destroy that machine first"
    )]
    OtherProfile { profile: String },
    #[error(
        "a machine of this name already exists with island {island}; choose another name, or \
         destroy that machine first"
    )]
    OtherIsland { island: String },
    #[error(
        "a machine of this name already exists with no island; choose another name, or destroy \
         that machine first"
    )]
    NoIsland,
    #[error("the destruction of this machine has failed; destroy it again first")]
    DestructionFailed,
    #[error("{orphan}; run `saltern machine prune` first")]
    Orphaned { orphan: Box<Orphan> },
    #[error(
        "the map has {count} new machines, but only {max} were confirmed, so none was created; \
         review them with `saltern machine plan`, and raise new_machines_max in a runner call"
    )]
    NotConfirmed { count: usize, max: usize },
    #[error(
        "cannot create {count} machines, because a cluster manages at most {MACHINES_MAX}; destroy \
         or forget some"
    )]
    TooManyToCreate { count: usize },
    #[error(
        "{name} was created with other keys than the map has now; they take effect only if the \
         machine is destroyed and created again"
    )]
    OtherKeys { name: MinionId },
    #[error("the machine has not enrolled yet")]
    NotEnrolledYet,
    #[error("cloud minion {minion} did not answer job {jid}; check that it is online")]
    NoAnswer { minion: MinionId, jid: JobId },
    #[error("the return has an unknown format")]
    UnknownFormat,
    #[error("job {jid} failed on cloud minion {minion}: {reason}")]
    JobFailed { jid: JobId, minion: MinionId, reason: Box<Reason> },
    #[error(
        "it serves more than {providers_max} providers or {profiles_max} profiles; move some to \
         another cloud minion"
    )]
    TooManyProfiles { providers_max: usize, profiles_max: usize },
    #[error("the name {start}… has more than {max} bytes; shorten it")]
    NameTooLong { start: String, max: usize },
    #[error(
        "the details of the instances of {name} have more than {max} bytes; check them at the \
         provider"
    )]
    InstancesTooLarge { name: MinionId, max: usize },
    #[error("operation {jid} ended before it could be cancelled")]
    EndedBeforeCancel { jid: JobId },
    #[error("{by} cancelled the operation")]
    Cancelled { by: String },
    #[error(
        "operation {jid} ends when the requests that are under way have been answered; cancel it \
         again to stop waiting for them"
    )]
    StillAnswering { jid: JobId },
    #[error("{starter}, which started the operation, no longer exists")]
    StarterDeleted { starter: String },
    #[error("another operation removed the machine before it had enrolled")]
    RemovedBeforeEnrolment,
    #[error("the machine exists, but has not enrolled yet: {reason}")]
    CancelledBeforeEnrolment { reason: Box<Reason> },
    #[error(
        "the machine exists, but has not enrolled within {}; read its console or cloud-init's log, \
         and check that it can reach the masters",
        human_millis(*wait_ms)
    )]
    NotEnrolledInTime { wait_ms: u64 },
    #[error("the machine requires {name}, which has failed")]
    RequirementFailed { name: MinionId },
    #[error("cannot list provider {} on {}: {error}", provider.name, provider.target)]
    ListingFailed { provider: ProviderRef, error: String },
    #[error(
        "cannot list provider {} on {}: the provider has machines, but no cloud minion serves it \
         any more; configure it again, or give up its machines with `saltern machine forget`",
        provider.name,
        provider.target
    )]
    ProviderNotServed { provider: ProviderRef },
    #[error("the machine is no longer an orphan")]
    NoLongerOrphan,
    #[error("the situation has changed: {orphan}; run the command again")]
    OrphanChanged { orphan: Box<Orphan> },
    #[error(
        "the minion's addresses do not show on which instance it runs; delete the others at the \
         provider, or destroy the machine and create it again"
    )]
    InstanceUnknown,
    #[error("another machine has this name; destroy it, or prune this instance")]
    AdoptedNameTaken,
    #[error("a cluster manages at most {MACHINES_MAX} machines; forget some")]
    TooManyToAdopt,
    #[error("the minion has no accepted key; accept it with `saltern key accept {name}`")]
    KeyNotAccepted { name: MinionId },
    #[error("the cluster has created no machine of this name; see `saltern machine list`")]
    NoSuchMachine,
    #[error(
        "the provider lists no instance of the machine, so nothing was destroyed; check the \
         provider's account and region, or destroy the machine again if its instance was deleted \
         in another way"
    )]
    NothingToDestroy,
    #[error("an earlier operation has removed the machine")]
    RemovedEarlier,
    #[error("job {jid} has no result for the machine")]
    NoResult { jid: JobId },
    #[error("the machine has {count} instances; see `saltern machine prune`")]
    Duplicates { count: usize },
    #[error(
        "the key of this name was kept, because it may belong to another host; otherwise remove it \
         with `saltern key delete`"
    )]
    KeyKept,
    #[error("the provider no longer listed the instance")]
    NoLongerListed,
    #[error("the machine had no instance, so only its record was removed")]
    OnlyRecordRemoved,
    #[error("the provider did not list the instance")]
    NotListed,
    #[error(
        "an earlier request may have created an instance; waiting up to five minutes for the \
         provider to list it"
    )]
    WaitingForListing,
    #[error("gave up after {attempts} attempts: {reason}")]
    GaveUp { attempts: u32, reason: Box<Reason> },
    #[error("attempt {attempt} of {max} failed: {reason}")]
    AttemptFailed { attempt: u32, max: u32, reason: Box<Reason> },
    #[error("{NOT_ATTEMPTED}")]
    NotAttempted,
    #[error("{}", failure_lines(errors, tasks))]
    OperationFailed { errors: Vec<Reason>, tasks: Vec<(MinionId, Reason)> },
}

impl Operation {
    /// Returns the result of the runner call behind a finished operation.
    ///
    /// Fails if any part of the operation has failed. The message has one line for each error and
    /// for each failed machine.
    pub fn runner_result(&self) -> Result<Value, Message> {
        if !self.has_failed() {
            return Ok(self.salt_value());
        }

        let failed = self.tasks.iter().filter(|task| task.status == TaskStatus::Failed);
        let errors = self.errors.iter().map(Message::reason).collect();
        let tasks = failed.map(|task| (task.name.clone(), reason(task))).collect();
        Err(CloudReason::OperationFailed { errors, tasks }.into())
    }
}

/// Returns why `task` has failed.
fn reason(task: &MachineTask) -> Reason {
    task.comment.as_ref().map_or(Reason::Cloud(CloudReason::NotAttempted), Message::reason)
}

/// Returns one line for each error of an operation, and for each of its failed tasks.
fn failure_lines(errors: &[Reason], tasks: &[(MinionId, Reason)]) -> String {
    let mut lines: Vec<String> = errors.iter().map(ToString::to_string).collect();
    lines.extend(tasks.iter().map(|(name, reason)| format!("{name}: {reason}")));
    lines.join("\n")
}
