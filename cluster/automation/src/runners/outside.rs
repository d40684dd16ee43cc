//! Runs the functions that an automation has started, and limits how many run at a time.
//!
//! Nothing here decides whether a call to the outside may begin. That takes a claim in the log.

use super::arguments::Arguments;
use super::http::HttpQuery;
use super::{Runners, files, invalid, python};
use saltern_api_types::ApiError;
use saltern_model::access::Grant;
use saltern_model::automation::runner::StartedRunner;
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_render::reactions::PYTHON_REACTION;
use saltern_system::lock::Mutex;
use saltern_wire::runner::RunnerCall;
use saltern_wire::runner::catalog::{Callee, Runner, Work, classify};
use saltern_wire::{JobId, Value};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The longest time for which a call to the outside may run. If its master dies, the call is
/// reported as unknown after this time.
const TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// The time limit of `http.query`, in seconds, unless the call gives one.
const HTTP_TIMEOUT_SECONDS: u64 = 30;

/// The maximum number of concurrent HTTP requests. Each is a `curl` process.
const REQUESTS_MAX: usize = 32;

/// The maximum number of concurrent Python runners, and of Python reactions. A process with Salt
/// takes about 100 MiB.
const PYTHONS_MAX: usize = 4;

/// The failure of a call to an [`Outside`], with the message that becomes its result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OutsideFailure(pub String);

/// A replacement for the world outside the cluster.
#[async_trait::async_trait]
pub trait Outside: Send + Sync {
    /// Makes `call`, whose id is `jid`, and returns its result or an error message.
    async fn call(&self, jid: JobId, call: &RunnerCall) -> Result<Value, OutsideFailure>;
}

/// A validated call that must not be repeated.
#[derive(Debug)]
pub(crate) struct OutsideCall {
    /// The time for which the call may run.
    pub timeout: Duration,
    task: Task,
}

/// The work of an [`OutsideCall`].
#[derive(Debug)]
enum Task {
    Http(HttpQuery),
    Sleep,
    PythonRunner,
    PythonReaction,
}

/// The permits for calls to the outside. Slow Python runners do not delay HTTP requests, nor the
/// reactions that their jobs may need.
pub(super) struct Slots {
    requests: Pool,
    runners: Pool,
    reactions: Pool,
}

/// The permits for one kind of call. One rule or user gets at most half of them, so that a server
/// that does not respond delays only the calls of that owner.
struct Pool {
    all: Arc<Semaphore>,
    share: usize,
    shares: Mutex<BTreeMap<String, Weak<Semaphore>>>,
}

/// The permission to run one call. Dropping it frees the slot.
pub(crate) struct Slot {
    _permits: [OwnedSemaphorePermit; 2],
}

impl Default for Slots {
    fn default() -> Self {
        Self {
            requests: Pool::new(REQUESTS_MAX),
            runners: Pool::new(PYTHONS_MAX),
            reactions: Pool::new(PYTHONS_MAX),
        }
    }
}

impl Pool {
    fn new(size: usize) -> Self {
        Self { all: Arc::new(Semaphore::new(size)), share: size / 2, shares: Mutex::default() }
    }

    /// Waits until `owner` is below its share and a slot is free.
    async fn take(&self, owner: &str) -> Option<Slot> {
        let own = self.share_of(owner).acquire_owned().await.ok()?;
        let any = Arc::clone(&self.all).acquire_owned().await.ok()?;
        Some(Slot { _permits: [own, any] })
    }

    /// Returns the permits of `owner`, which exist while it holds or waits for one.
    fn share_of(&self, owner: &str) -> Arc<Semaphore> {
        let mut shares = self.shares.lock();
        shares.retain(|_, share| share.strong_count() > 0);
        let share = shares.get(owner).and_then(Weak::upgrade);
        let share = share.unwrap_or_else(|| Arc::new(Semaphore::new(self.share)));
        shares.insert(owner.to_owned(), Arc::downgrade(&share));
        share
    }
}

impl OutsideCall {
    /// Validates `call`. Returns `None` if it is harmless to repeat.
    pub(crate) fn of(call: &RunnerCall) -> Result<Option<Self>, ApiError> {
        if call.function == PYTHON_REACTION {
            return Ok(Some(Self { timeout: TIMEOUT_MAX, task: Task::PythonReaction }));
        }
        let Callee::Builtin(runner, bound) = classify(call).map_err(invalid)? else {
            return Ok(Some(Self { timeout: TIMEOUT_MAX, task: Task::PythonRunner }));
        };

        let arguments = Arguments::new(runner, bound);
        let seconds = |name: &str, least: u64, default: u64| -> Result<Duration, ApiError> {
            let duration = Duration::from_secs(arguments.number(name)?.unwrap_or(default));
            if duration.as_secs() < least || duration > TIMEOUT_MAX {
                let advice = format!("specify {least} to {} seconds", TIMEOUT_MAX.as_secs());
                return Err(arguments.wrong(name, &advice));
            }
            Ok(duration)
        };

        Ok(if runner.work == Work::Http {
            let timeout = seconds("timeout", 1, HTTP_TIMEOUT_SECONDS)?;
            Some(Self { timeout, task: Task::Http(HttpQuery::new(&arguments)?) })
        } else if runner.work == Work::Sleep {
            Some(Self { timeout: seconds("s_time", 0, 10)?, task: Task::Sleep })
        } else {
            None
        })
    }
}

impl Runners {
    /// Waits until this master can run `outside`, the call of `started`. Returns `None` if the call
    /// needs no slot.
    pub(crate) async fn reserve(
        &self,
        started: &StartedRunner,
        outside: &OutsideCall,
    ) -> Option<Slot> {
        let owner = match (&started.cause, &started.actor) {
            (Some(cause), _) => cause.subject(),
            (None, actor) => actor.as_ref().map(|actor| actor.name.clone()).unwrap_or_default(),
        };
        let pool = match outside.task {
            Task::Http(_) => &self.0.slots.requests,
            Task::PythonRunner => &self.0.slots.runners,
            Task::PythonReaction => &self.0.slots.reactions,
            Task::Sleep => return None,
        };
        pool.take(&owner).await
    }

    /// Makes the call `jid` to the outside, once. `grant` limits what Python code can read.
    pub(crate) async fn call_outside(
        &self,
        jid: JobId,
        call: &RunnerCall,
        outside: &OutsideCall,
        grant: &Grant,
    ) -> Result<Value, String> {
        if let Some(replacement) = self.0.outside.get() {
            return replacement.call(jid, call).await.map_err(|failure| failure.0);
        }

        match &outside.task {
            Task::Http(query) => query.send(jid, outside.timeout).await,
            Task::Sleep => {
                tokio::time::sleep(outside.timeout).await;
                Ok(true.into())
            }
            Task::PythonRunner => python::run(self, jid, call, grant, outside.timeout).await,
            Task::PythonReaction => {
                let services = self.0.services().map_err(|error| error.message)?;
                services
                    .pillar
                    .reactions()
                    .run_python(call, grant)
                    .await
                    .map_err(|error| error.to_string())
            }
        }
    }

    /// Runs a started call that is harmless to repeat: a read, or an update of the files.
    ///
    /// Fails with `Busy` if this master cannot run the call at the moment.
    pub(crate) async fn call_repeatable(
        &self,
        call: &RunnerCall,
        grant: &Grant,
    ) -> Result<RunnerResponse, ApiError> {
        if Runner::find(&call.function).is_some_and(|runner| runner.work == Work::UpdateFiles) {
            let updated = files::update(self.0.followers()?, self.0.replica.tables()).await;
            return updated.map(RunnerResponse::from).map_err(invalid);
        }
        self.read_storable(call, "the automation", grant.clone()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn one_owner_leaves_half_of_the_slots_to_the_others() {
        let pool = Pool::new(4);
        let take = |owner: &str| pool.take(owner).now_or_never().flatten();

        let slots = ["slow", "slow", "slow", "other", "third", "fourth"].map(take);
        assert_eq!(slots.each_ref().map(Option::is_some), [true, true, false, true, true, false]);

        drop(slots);
        assert!(take("slow").is_some());
    }
}
