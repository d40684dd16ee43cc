//! The mine and `publish.*` among the hosts of a roster (ADR 143).
//!
//! Hosts cannot reach each other. For each value, the caller (the machine that runs `salt-ssh`)
//! logs in to the host that has it, and runs a function there. That is an *inner call*.
//!
//! ```text
//!   asking host ── Question ─▶ Neighbours ── inner call ─▶ each host that the target matches
//! ```
//!
//! **Invariants.** A host can name only hosts of the roster. It can make another host run only that
//! host's own mine functions, and the calls that `peer` allows. It learns neither why another host
//! has failed nor that host's secrets. An inner call causes no further calls.
//!
//! An inner call does not wipe, because the host may be needed again. [`Neighbours::wipe`] does
//! that at the end of the command.

use super::{HostResult, Task, Trees, one_line, run_task, unknown};
use crate::login::{PrepareError, Programs, pre_flight, pre_hook};
use crate::roster::{Defaults, Host, Roster, Selected};
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use saltern_model::automation::peers::{PeerDenied, Peers};
use saltern_system::stdio::print_warning;
use saltern_tunnel::call::MineOrder;
use saltern_wire::excerpt::DescribedCall;
use saltern_wire::function::{Invocation, check_name};
use saltern_wire::job::{Outcome, OutcomeKind};
use saltern_wire::mine::unwrap_restricted;
use saltern_wire::peer::{CALLER_KEYWORD, PeerReturn};
use saltern_wire::target::{Budget, NodeGroups, Target};
use saltern_wire::{MinionId, Value};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore};

/// The return code of a host that was not reached. It is the exit code of a failed `ssh`.
const RETCODE_UNREACHED: i32 = 255;

/// The time limit of an inner call that a host has requested. Without it, one hanging host would
/// block every host that queries it, and two state runs that queue a run on each other would
/// deadlock.
const CALL_FOR_HOST_TIMEOUT: Duration = Duration::from_secs(600);

/// The hosts of the roster, and the rules for calls between them.
pub struct NeighbourSettings {
    /// The roster of the command.
    pub roster: Roster,
    /// The settings of all its hosts.
    pub defaults: Defaults,
    /// The key `peer` of the file `master`, or null.
    pub peer: Value,
    /// The key `mine_functions` of the file `master`, or null.
    pub mine_functions: Value,
    /// The maximum number of inner calls at a time. It is at least 1.
    pub max_procs: usize,
    /// Whether each host removes the program and its data by the end of the command.
    pub wipe: bool,
}

/// The hosts that one command can call, with everything that its calls share.
pub struct Neighbours {
    pub(super) settings: NeighbourSettings,
    pub(super) programs: Programs,
    pub(super) trees: Trees,
    /// The permits for inner calls. They are separate from the command's own permits, which the
    /// asking hosts hold while they wait.
    logins: Semaphore,
    /// The mine values by host and name. Each is computed once, however many hosts ask for it.
    mine: Mutex<BTreeMap<MineKey, Arc<OnceCell<MineValue>>>>,
    /// A cell for each host, which is filled when its pre-flight has succeeded.
    pre_flights: Mutex<BTreeMap<MinionId, Arc<OnceCell<()>>>>,
    /// The hosts that [`Self::wipe`] has to visit, each with the number of inner calls that may
    /// have logged in to it.
    to_wipe: Mutex<BTreeMap<MinionId, (Host, usize)>>,
}

/// The id of a host and the name of a mine function.
type MineKey = (MinionId, String);

/// The answer of one host for one name in the mine.
#[derive(Clone)]
enum MineValue {
    /// The value, and the target of the hosts that may read it (`None` if all may).
    Present(Value, Option<Target>),
    /// The host was not reached, or its function has failed.
    Failed,
    /// The name is that of a function, but the host's `mine_functions` do not list it.
    NotListed,
}

impl Neighbours {
    /// Creates the shared state for the hosts of `settings`. Logins use `programs`, and the hosts
    /// get their files and pillar from `trees`.
    pub fn new(settings: NeighbourSettings, programs: Programs, trees: Trees) -> Self {
        let logins = Semaphore::new(settings.max_procs.min(Semaphore::MAX_PERMITS));
        Self {
            settings,
            programs,
            trees,
            logins,
            mine: Mutex::default(),
            pre_flights: Mutex::default(),
            to_wipe: Mutex::default(),
        }
    }

    /// Runs `ssh_pre_hook` and `ssh_pre_flight` on `host`, like [`crate::login::prepare()`]. After
    /// one successful pre-flight, later calls for that host skip it, unless `is_forced` is set.
    ///
    /// Fails if a login or a command fails, or if the script cannot be read.
    pub async fn prepare(&self, host: &Host, is_forced: bool) -> Result<(), PrepareError> {
        pre_hook(host, &self.programs).await?;

        let cell = Arc::clone(self.pre_flights.lock().entry(host.id.clone()).or_default());
        let mut has_run = false;
        let run = || {
            has_run = true;
            pre_flight(host, &self.programs, is_forced)
        };
        cell.get_or_try_init(run).await?;

        if is_forced && !has_run {
            pre_flight(host, &self.programs, is_forced).await?;
        }
        Ok(())
    }

    /// Wipes the hosts that inner calls have logged in to, if the command asks for a wipe. All
    /// other calls must have ended. Each failure gives a warning.
    pub async fn wipe(&self) {
        let hosts = self.hosts_to_wipe();
        let pending: Vec<_> = hosts.iter().map(|host| self.wipe_host(host)).collect();
        join_all(pending).await;
    }

    /// Returns the hosts on which inner calls may have left files that the command has to wipe.
    pub fn hosts_to_wipe(&self) -> Vec<Host> {
        let to_wipe = self.to_wipe.lock();
        to_wipe.values().filter(|(_, logins)| *logins > 0).map(|(host, _)| host.clone()).collect()
    }

    async fn wipe_host(&self, host: &Host) {
        let _login = self.logins.acquire().await;
        let call = Invocation { function: "test.true".into(), ..Invocation::default() };
        let task = Task { wipe: true, ..Task::new(&call) };

        // The function's own result does not matter. A failed wipe adds the key `error` to it.
        let problem = match self.perform(host, &task).await {
            HostResult::Returned(outcome) => outcome.value.get("error").map(Value::to_string),
            HostResult::LoginFailed(error) => Some(error.to_string()),
            HostResult::NotStarted(reason) | HostResult::Unknown(reason) => Some(reason),
        };
        if let Some(reason) = problem {
            warn(&format!("cannot wipe {}: {reason}", host.id));
        } else {
            self.to_wipe.lock().remove(&host.id);
        }
    }

    /// Returns the values of the mine function `name` on the hosts of `target`. `asker` is the
    /// requesting host, or `None` for the operator. A host without a value is left out, with a
    /// warning.
    ///
    /// Fails with a message that `asker` may read if the target is invalid, or if `asker` names a
    /// function that is not in the mine of a host.
    pub(super) async fn mine(
        &self,
        asker: Option<&Host>,
        target: &Target,
        name: &str,
    ) -> Result<Vec<PeerReturn>, String> {
        let hosts = self.hosts(target)?;
        let pending: Vec<_> =
            hosts.iter().map(|host| self.mine_value(host, name, asker.is_some())).collect();
        let values = join_all(pending).await;

        let mut returns = Vec::new();
        for ((minion, _), value) in hosts.into_iter().zip(values) {
            match value {
                MineValue::Present(value, readers) => {
                    let restriction = asker.zip(readers);
                    if restriction.is_none_or(|(asker, readers)| may_read(asker, &readers, name)) {
                        returns.push(PeerReturn { minion, value, retcode: 0, success: true });
                    }
                }
                MineValue::Failed => {}
                MineValue::NotListed => {
                    return Err(format!(
                        "a host may read only the mine functions of another host; add {name} to \
                         `mine_functions` of {minion} in the roster, in its pillar or in the file \
                         `master`"
                    ));
                }
            }
        }
        Ok(returns)
    }

    /// Runs `call` on the hosts of `target`. `asker` is the requesting host, or `None` for the
    /// operator. A host that does not return appears as a failure in the operator's result, and is
    /// left out of a host's result.
    ///
    /// Fails with a message that `asker` may read if the target is invalid, or if `peer` does not
    /// allow the call on all of its hosts. Nothing has run in that case.
    pub(super) async fn publish(
        &self,
        asker: Option<&Host>,
        target: &Target,
        mut call: Invocation,
    ) -> Result<Vec<PeerReturn>, String> {
        check_name(&call.function).map_err(|error| error.to_string())?;
        let hosts = self.hosts(target)?;
        if let Some(asker) = asker {
            self.authorize(&asker.id, &call, &hosts)?;
            call.keywords.insert(CALLER_KEYWORD.into(), asker.id.as_str().into());
        }

        let task = Task { is_for_host: asker.is_some(), ..Task::new(&call) };
        let pending: Vec<_> = hosts.iter().map(|host| self.call(host, &task)).collect();
        let outcomes = join_all(pending).await;

        let mut returns = Vec::new();
        for ((minion, _), outcome) in hosts.into_iter().zip(outcomes) {
            match outcome {
                Ok(Outcome { value, retcode, success, .. }) => {
                    returns.push(PeerReturn { minion, value, retcode, success });
                }
                Err(reason) if asker.is_some() => {
                    warn(&format!("{minion} is left out of a call of {}: {reason}", call.function));
                }
                Err(reason) => {
                    let retcode = RETCODE_UNREACHED;
                    let value = reason.into();
                    returns.push(PeerReturn { minion, value, retcode, success: false });
                }
            }
        }
        Ok(returns)
    }

    fn hosts(&self, target: &Target) -> Result<Vec<Selected>, String> {
        let hosts = self.settings.roster.select_listed(target, &self.settings.defaults);
        hosts.map_err(|error| error.to_string())
    }

    /// Checks that `peer` allows the host `asker` to make `call` on all of `hosts`.
    fn authorize(
        &self,
        asker: &MinionId,
        call: &Invocation,
        hosts: &[Selected],
    ) -> Result<(), String> {
        let peers = Peers::from_config(&self.settings.peer).map_err(|error| {
            warn(&format!("in the file `master`, {error}"));
            "`peer` in the file `master` is invalid; see the warning of salt-ssh".to_owned()
        })?;

        // The usual message suggests `saltern automation push`, which needs a cluster.
        let explain = |denied: PeerDenied| {
            if !matches!(denied, PeerDenied::Function { .. }) {
                return denied.to_string();
            }
            format!(
                "{asker} is not allowed to call {} with these arguments on other hosts; allow it \
                 under `peer` in the file `master`",
                call.function
            )
        };
        let mut budget = Budget::full();
        let calls = DescribedCall::look_up_with_nested(call);
        let callees = peers.callees(asker, &calls, &mut budget).map_err(explain)?;

        // Skip hosts with invalid or unsupported roster settings: the caller never logs in to them.
        for host in hosts.iter().filter_map(|(_, host)| host.as_ref().ok()) {
            let is_allowed = callees.contains(&host.id, &host.configured_grains(), &mut budget);
            if !is_allowed.map_err(|over| PeerDenied::Cost(over).to_string())? {
                return Err(PeerDenied::Target(asker.clone()).to_string());
            }
        }
        Ok(())
    }

    /// Returns the value of `name` in the mine of `host`, and computes it on first use.
    /// `is_for_host` is the same for all calls of one command.
    async fn mine_value(&self, host: &Selected, name: &str, is_for_host: bool) -> MineValue {
        let key = (host.0.clone(), name.to_owned());
        let cell = Arc::clone(self.mine.lock().entry(key).or_default());
        cell.get_or_init(|| self.compute_mine_value(host, name, is_for_host)).await.clone()
    }

    async fn compute_mine_value(
        &self,
        host: &Selected,
        name: &str,
        is_for_host: bool,
    ) -> MineValue {
        let order = MineOrder {
            roster: host.1.as_ref().map(|host| host.mine_functions.clone()).unwrap_or_default(),
            master: self.settings.mine_functions.clone(),
        };
        let call = Invocation { function: name.into(), ..Invocation::default() };
        let task = Task { mine: Some(order), is_for_host, ..Task::new(&call) };

        let reason = match self.call(host, &task).await {
            Ok(outcome) if outcome.kind == OutcomeKind::Refused => return MineValue::NotListed,
            Ok(outcome) if outcome.success => {
                let (value, readers) = unwrap_restricted(outcome.value);
                return MineValue::Present(value, readers);
            }
            Ok(Outcome { value, .. }) => {
                value.as_str().map_or_else(|| value.to_string(), str::to_owned)
            }
            Err(reason) => reason,
        };
        warn(&format!(
            "Error executing mine func {name} on {}: {reason}. Excluding minion from mine.",
            host.0
        ));
        MineValue::Failed
    }

    /// Makes an inner call. The future is boxed, because it is part of the asking host's call.
    ///
    /// Fails with a message that only the operator may read if no result arrives.
    fn call<'a>(
        &'a self,
        host: &'a Selected,
        task: &'a Task<'a>,
    ) -> BoxFuture<'a, Result<Outcome, String>> {
        Box::pin(async move {
            let host = host.1.as_ref().map_err(ToString::to_string)?;
            let _login = self.logins.acquire().await;

            // Count the login first, because this future is dropped if the asking host's call ends.
            if self.settings.wipe && !host.disable_wipe {
                let mut to_wipe = self.to_wipe.lock();
                let (_, logins) = to_wipe.entry(host.id.clone()).or_insert((host.clone(), 0));
                *logins += 1;
            }

            let result = if task.is_for_host {
                let limited = tokio::time::timeout(CALL_FOR_HOST_TIMEOUT, self.perform(host, task));
                let seconds = CALL_FOR_HOST_TIMEOUT.as_secs();
                limited.await.unwrap_or_else(|_| unknown(&format!("no result after {seconds} s")))
            } else {
                self.perform(host, task).await
            };
            match result {
                HostResult::Returned(outcome) => Ok(outcome),
                HostResult::LoginFailed(error) => {
                    if let Some((_, logins)) = self.to_wipe.lock().get_mut(&host.id) {
                        *logins -= 1;
                    }
                    Err(error.to_string())
                }
                HostResult::NotStarted(reason) | HostResult::Unknown(reason) => Err(reason),
            }
        })
    }

    /// Prepares `host`, and performs `task` there.
    async fn perform(&self, host: &Host, task: &Task<'_>) -> HostResult {
        let is_forced = false;
        match self.prepare(host, is_forced).await {
            Ok(()) => run_task(host, &self.programs, &self.trees, task).await,
            Err(PrepareError::Login(error)) => HostResult::LoginFailed(error),
            Err(error) => HostResult::NotStarted(error.to_string()),
        }
    }
}

/// Returns whether `readers`, the `allow_tgt` of the mine function `name`, includes `asker`. Only
/// the grains in the roster count, because the host could forge any others.
fn may_read(asker: &Host, readers: &Target, name: &str) -> bool {
    let mut budget = Budget::full();
    let matcher = match readers.stored_matcher(&NodeGroups::default(), &mut budget) {
        Ok(matcher) => matcher,
        Err(error) => {
            warn(&format!("no host can read {name}, because of its allow_tgt: {error}"));
            return false;
        }
    };

    let matches = matcher.matches(&asker.id, &asker.configured_grains(), &mut budget) == Ok(true);
    if !matches && matcher.needs_grains() {
        warn(&format!(
            "{} may not read a value of {name}; allow_tgt sees only the grains in the roster",
            asker.id
        ));
    }
    matches
}

/// Shows the operator a warning that may quote a host.
fn warn(text: &str) {
    print_warning(one_line(text));
}
