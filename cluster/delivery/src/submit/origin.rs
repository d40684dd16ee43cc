//! The origins of jobs, and what each origin is trusted with (ADR 119).
//!
//! [`Provenance::of`] is the only place that decides a job's user, trust, revisions and cause. It
//! does not decide whether the job may open. The state machine checks that.
//!
//! **Invariant.** A job is an admin's only if no other principal can have chosen its arguments. A
//! job that applies a plan has the plan's arguments, and so the plan's trust.

use super::plan::PlanProperties;
use super::resolve::Caller;
use roaring::RoaringBitmap;
use saltern_model::access::{Actor, Grant, Role};
use saltern_model::automation::runner::StartedRunner;
use saltern_model::automation::schedule::SCHEDULE_USER;
use saltern_model::automation::workflow::{Starter, Workflow};
use saltern_model::automation::{AutomationId, REACTOR_USER};
use saltern_model::rollout::Rollout;
use saltern_model::rollout::view::JobPurpose;
use saltern_store::Tables;
use saltern_wire::event::{Cause, WorkflowStep};
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::fetch::Revisions;
use saltern_wire::job::ScheduledRun;
use saltern_wire::plan::STARTUP_USER;
use saltern_wire::target::Budget;
use saltern_wire::trace::TraceParent;
use saltern_wire::{MinionId, Ordinal, Value, peer, run_report};

/// The principal or the automation that asks for a job.
#[derive(Debug, Clone, Copy)]
pub enum JobOrigin<'a> {
    /// An operator, through the API.
    Operator {
        /// The operator.
        actor: &'a Actor,
        /// The W3C trace of the request, if the client supplied one.
        trace: Option<&'a TraceParent>,
    },
    /// An operator who kills another job.
    Kill(&'a Actor),
    /// Code that runs inside the master, such as a benchmark. No permissions are checked.
    Master {
        /// The name under which the job is recorded.
        user: &'a str,
    },
    /// A reactor rule.
    Rule {
        /// The rule and the event to which it reacts.
        cause: &'a Cause,
        /// The rule's permissions.
        grant: &'a Grant,
    },
    /// A schedule of the cluster.
    Schedule {
        /// The schedule and the due time of its run.
        cause: &'a Cause,
        /// The schedule's permissions.
        grant: &'a Grant,
    },
    /// A step of an orchestration.
    OrchestrationStep {
        /// The orchestration's row.
        workflow: &'a Workflow,
        /// The ID of the step's state.
        step_name: &'a str,
        /// The current permissions of the starter.
        grant: &'a Grant,
        /// The revisions with which the orchestration has started.
        revisions: &'a Revisions,
    },
    /// A wave, a check or the rollback of a rollout.
    Rollout {
        /// The rollout's row.
        workflow: &'a Workflow,
        /// The rollout's record.
        rollout: &'a Rollout,
        /// The purpose of the job.
        purpose: JobPurpose,
        /// The current permissions of the starter.
        grant: &'a Grant,
    },
    /// A Python runner, which acts for its caller.
    Runner {
        /// The call of the runner.
        started: &'a StartedRunner,
        /// The current permissions of its caller.
        grant: &'a Grant,
    },
    /// An operation on machines, which runs the drivers on cloud minions.
    MachineOperation(&'a StartedRunner),
    /// A minion that calls other minions with `publish.*`.
    Peer(&'a MinionId),
    /// A minion that asks for its `startup_states`.
    Startup,
    /// A minion that reports a run of one of its own schedules. No minion receives the job.
    MinionSchedule {
        /// The schedule and the due time of its run.
        run: &'a ScheduledRun,
        /// Whether the run is a state run that has yet to start.
        precedes_run: bool,
    },
}

/// The properties of a job that follow from its origin.
pub(super) struct Provenance<'a> {
    /// The name under which the job is recorded.
    pub user: String,
    /// The permissions with which the target is resolved, and which decide `may_run_anything`.
    pub permissions: Permissions<'a>,
    /// Whether an admin has chosen the arguments.
    pub by_admin: bool,
    pub revisions: RevisionSource<'a>,
    pub cause: Option<Cause>,
    pub trace: Option<&'a TraceParent>,
    /// The run that the job only records.
    pub scheduled: Option<&'a ScheduledRun>,
}

/// The permissions behind a job.
pub(super) enum Permissions<'a> {
    /// No permissions. The master chooses the call, or only records it.
    Nothing,
    /// The grant of an operator or an automation.
    Granted(Box<Caller>),
    /// The permissions that the setting `peer` gives to this minion, which calls other minions with
    /// `publish.*`.
    Peer(&'a MinionId),
}

/// The source of a job's revisions of files and pillar.
pub(super) enum RevisionSource<'a> {
    /// The current revisions, if the call needs any.
    Current,
    /// The current revisions, whatever the call is. No plan is looked up for it.
    Latest,
    /// These revisions of an orchestration, if the call needs any.
    Inherited(&'a Revisions),
    /// Exactly these revisions. The call is complete, so no plan is looked up for it.
    Fixed(Option<Box<Revisions>>),
}

impl<'a> JobOrigin<'a> {
    /// Returns the operator on whose behalf the job is proposed, if there is one.
    pub(super) fn actor(self) -> Option<&'a Actor> {
        match self {
            Self::Operator { actor, .. } | Self::Kill(actor) => Some(actor),
            Self::Master { .. }
            | Self::Rule { .. }
            | Self::Schedule { .. }
            | Self::OrchestrationStep { .. }
            | Self::Rollout { .. }
            | Self::Runner { .. }
            | Self::MachineOperation(_)
            | Self::Peer(_)
            | Self::Startup
            | Self::MinionSchedule { .. } => None,
        }
    }
}

impl<'a> Provenance<'a> {
    /// Decides what a job from `origin` is trusted with. Each arm names what it has beyond
    /// [`Self::untrusted`].
    pub(super) fn of(origin: JobOrigin<'a>, tables: &Tables) -> Self {
        match origin {
            JobOrigin::Operator { actor, trace } => {
                let caller = Caller::of(tables, Some(actor));
                Self {
                    by_admin: caller.grant.role == Role::Admin,
                    permissions: Permissions::Granted(Box::new(caller)),
                    trace,
                    ..Self::untrusted(&actor.name)
                }
            }

            JobOrigin::Kill(actor) => Self {
                permissions: Permissions::Granted(Box::new(Caller::of(tables, Some(actor)))),
                ..Self::untrusted(&actor.name)
            },

            JobOrigin::Master { user } => Self {
                permissions: Permissions::granted(user.into(), &Grant::admin()),
                ..Self::untrusted(user)
            },

            // The event's sender has a say in the arguments, whatever the rule's role is.
            JobOrigin::Rule { cause, grant } => Self {
                permissions: Permissions::granted(cause.subject(), grant),
                cause: Some(cause.clone()),
                ..Self::untrusted(REACTOR_USER)
            },

            // Only an admin can define a schedule, and its arguments are not a template.
            JobOrigin::Schedule { cause, grant } => Self {
                permissions: Permissions::granted(cause.subject(), grant),
                by_admin: true,
                cause: Some(cause.clone()),
                ..Self::untrusted(SCHEDULE_USER)
            },

            // An admin who starts an orchestration vouches for its files and its pillar. If an
            // automation starts it, no admin has seen them.
            JobOrigin::OrchestrationStep { workflow, step_name, grant, revisions } => Self {
                permissions: Permissions::granted(workflow.starter.subject(), grant),
                by_admin: match workflow.starter {
                    Starter::Operator(_) => grant.role == Role::Admin,
                    Starter::Automation(_) => false,
                },
                revisions: RevisionSource::Inherited(revisions),
                cause: Some(workflow.cause(step_name)),
                ..Self::untrusted(workflow.starter.user())
            },

            // The arguments are the plan's. They gain no trust because an admin rolls it out.
            JobOrigin::Rollout { workflow, rollout, purpose, grant } => Self {
                permissions: Permissions::granted(workflow.starter.subject(), grant),
                by_admin: rollout.spec.by_admin && !minion_selects_pillar(rollout, purpose),
                revisions: RevisionSource::of_rollout(tables, rollout, purpose),
                cause: Some(workflow.cause(&purpose.step_name(rollout.wave))),
                ..Self::untrusted(workflow.starter.user())
            },

            // A program may build its arguments from what minions have returned.
            JobOrigin::Runner { started, grant } => Self {
                permissions: Permissions::granted(started.user().into(), grant),
                cause: started.cause.clone(),
                ..Self::untrusted(started.user())
            },

            // The starter's permissions are about machines, and not about the cloud minions.
            JobOrigin::MachineOperation(started) => Self {
                cause: Some(cause_of_machine_job(started)),
                ..Self::untrusted(started.user())
            },

            JobOrigin::Peer(minion) => Self {
                permissions: Permissions::Peer(minion),
                ..Self::untrusted(&peer::user_name(minion))
            },

            JobOrigin::Startup => Self::untrusted(STARTUP_USER),

            // The job entitles the minion to nothing that it could not request anyway.
            JobOrigin::MinionSchedule { run, precedes_run } => Self {
                revisions: if precedes_run {
                    RevisionSource::Latest
                } else {
                    RevisionSource::Fixed(None)
                },
                scheduled: Some(run),
                ..Self::untrusted(run_report::USER)
            },
        }
    }

    /// Returns the provenance of the job if it applies `plan`, whose arguments it has.
    pub(super) fn applying(self, plan: PlanProperties) -> Self {
        let revisions = RevisionSource::fixed(Some(plan.revisions));
        Self { by_admin: plan.by_admin, revisions, ..self }
    }

    /// Returns the provenance of a job of `user` that is trusted with nothing.
    fn untrusted(user: &str) -> Self {
        Self {
            user: user.to_owned(),
            permissions: Permissions::Nothing,
            by_admin: false,
            revisions: RevisionSource::Current,
            cause: None,
            trace: None,
            scheduled: None,
        }
    }

    /// Returns the caller for whom the job's target is resolved.
    pub(super) fn caller(&self) -> Caller {
        match &self.permissions {
            Permissions::Granted(caller) => Caller::clone(caller),
            Permissions::Nothing | Permissions::Peer(_) => Caller::without_permissions(&self.user),
        }
    }

    /// Returns the regular expressions that the origin's permissions have for arguments.
    pub(super) fn argument_regexes(&self, tables: &Tables) -> Vec<String> {
        match &self.permissions {
            Permissions::Nothing => Vec::new(),
            Permissions::Granted(caller) => caller.grant.argument_regexes(),
            Permissions::Peer(_) => {
                tables.peer_permissions().map(|peers| peers.argument_regexes()).unwrap_or_default()
            }
        }
    }

    /// Returns the minion that asks for the job through `publish.*`, if one does.
    pub(super) fn peer(&self) -> Option<&'a MinionId> {
        match self.permissions {
            Permissions::Peer(minion) => Some(minion),
            Permissions::Nothing | Permissions::Granted(_) => None,
        }
    }

    /// Returns whether the origin may run any command on all minions with the ordinals `targets`.
    pub(super) fn may_run_anything(&self, tables: &Tables, targets: &RoaringBitmap) -> bool {
        match &self.permissions {
            Permissions::Nothing => false,
            Permissions::Granted(caller) => {
                let names = targets.iter().map(|number| tables.name_of(Ordinal(number)));
                caller.grant.allows_any_command(names)
            }
            Permissions::Peer(minion) => tables.peer_permissions().is_ok_and(|peers| {
                let any_command = [DescribedCall::any_command()];
                let callees = peers.callees(minion, &any_command, &mut Budget::full());
                callees.is_ok_and(|callees| callees.is_everyone())
            }),
        }
    }
}

impl Permissions<'_> {
    /// Returns the permissions `grant`, whose holder is called `name` in messages.
    fn granted(name: String, grant: &Grant) -> Self {
        Self::Granted(Box::new(Caller { name, grant: grant.clone() }))
    }
}

impl RevisionSource<'_> {
    fn fixed(revisions: Option<Revisions>) -> Self {
        Self::Fixed(revisions.map(Box::new))
    }

    /// Returns the revisions of the job of `rollout` that has this `purpose`.
    fn of_rollout(tables: &Tables, rollout: &Rollout, purpose: JobPurpose) -> Self {
        let Some(step) = rollout.step_for(purpose) else {
            return Self::fixed(Some(rollout.spec.revisions.clone()));
        };

        let mut revisions = rollout.spec.rollback_revisions(step);
        tables.mark_as_rollback(&mut revisions);
        Self::fixed(Some(revisions))
    }
}

/// Returns whether the job of `rollout` with this `purpose` is a step of the rollback whose
/// `saltenv` comes from a minion's report, and selects the environment of the pillar.
fn minion_selects_pillar(rollout: &Rollout, purpose: JobPurpose) -> bool {
    let Some(list) = rollout.step_for(purpose).and_then(|step| step.sls.as_ref()) else {
        return false;
    };

    let planned = rollout.spec.named(&["saltenv", "pillarenv"]);
    let text = |name: &str| planned.get(name).and_then(Value::as_str);
    rollout.spec.revisions.options.contains_key("pillarenv_from_saltenv")
        && text("pillarenv").is_none()
        && text("saltenv").unwrap_or("base") != list.saltenv.as_str()
}

/// Returns the cause of the jobs of the operation on machines `started`.
fn cause_of_machine_job(started: &StartedRunner) -> Cause {
    let step = WorkflowStep { name: started.call.function.clone(), user: started.user().into() };
    Cause {
        earlier_rules: started.cause.iter().flat_map(Cause::rules).cloned().collect(),
        calls: started.cause.as_ref().map(|cause| cause.calls.clone()).unwrap_or_default(),
        step: Some(Box::new(step)),
        payer: started.cause.as_ref().and_then(|cause| cause.payer.clone()),
        ..Cause::of(AutomationId::of_runner(started.jid))
    }
}
