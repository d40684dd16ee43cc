//! The operators' API: what can be asked of a master, one file per noun. Paths: `table.rs`. Types:
//! [`saltern_wire::api`].
//!
//! ```text
//!   request ─ http (who? how long?) ─▶ handler ─▶ Fresh (revision, consistent) ─▶ read the tables ─▶ Answer
//!                                         └─▶ truth.propose · Jobs::submit ─▶ applied here ──────────▶ Answer
//! ```
//!
//! **Invariants.** An answer's revision is never older than anything in it, so that a client that
//! hands it back never reads back in time; a list shows exactly that revision, so that the events
//! after it are all that it lacks. Selections (which keys) are resolved against local state into
//! exact names before anything is proposed. A write that is retried under its request id finds the
//! first answer; request ids are bound to the caller and the request first
//! ([`extract::RequestName`]).
//!
//! **It refuses** to hold a list in a stream: pages are bounded, streams are counted and end with
//! the master.

pub mod audit;
pub mod changes;
pub mod cluster;
pub mod config;
pub mod drill;
pub mod drills;
pub mod enrolment;
pub mod event;
pub mod extract;
pub mod files;
pub(crate) mod filter;
mod git;
pub mod health;
pub mod history;
pub mod hold;
pub mod job;
pub mod key;
pub mod member;
pub mod metrics;
pub mod mine;
pub mod minion;
pub mod moves;
mod openapi;
pub mod pillar;
pub mod region;
pub mod snapshot;
mod table;
pub mod token;
mod warnings;

use crate::http::asking::{self, Asking, Patience, asking, deadline};
use crate::http::serve::{REQUEST_TIMEOUT, no_such_method, no_such_path};
use crate::http::{Authenticator, HttpError, Operator, authorise};
use crate::reports::Reports;
use axum::middleware::from_fn_with_state;
use axum::routing::{MethodRouter, get};
use axum::{Json, Router};
use metrics::Metrics;
use saltern_consensus::admission::Client;
use saltern_consensus::admission::budget::{FairBudget, Reservation};
use saltern_consensus::admission::rejections::{Queue, Reason, RejectionLog};
use saltern_consensus::admission::semaphore::FairSemaphore;
use saltern_consensus::handle::{Committed, Consensus, ProposeRequest};
use saltern_consensus::pki::Credentials;
use saltern_delivery::presence::Presence;
use saltern_delivery::presence::history::History;
use saltern_delivery::sessions::Sessions;
use saltern_delivery::submit::Jobs;
use saltern_delivery::watch::Watch;
use saltern_members::drill::Drill;
use saltern_node::Node;
use saltern_node::backup_schedule::BackupSchedule;
use saltern_pubsub::zmq::{ProxyCounters, Violations};
use saltern_sources::Followers;
use saltern_store::Tables;
use saltern_store::command::Command;
use saltern_wire::RequestId;
use saltern_wire::access::Role;
use saltern_wire::api::{Answer, ApiErrorCode};
use saltern_wire::io::Io;
use saltern_wire::master::MasterList;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use zeroize::Zeroizing;

/// Event streams at one time: each holds a place in every broadcast, and a connection. One client
/// has as many as it leaves free.
const STREAMS_MAX: usize = 256;

/// Readings of the tables at one time: they are the processor's work, and each holds its answer in
/// memory.
const READS_MAX: usize = 8;

/// Readings of one client that wait for their turn; about as many as it may have connections.
const READS_WAITING_MAX: usize = 1024;

/// Joins at one time, of which one client has half at most: their path needs no API token, and a
/// token that is not known here costs a question to a majority.
const JOINS_MAX: usize = 16;

/// Backups and exports of keys at one time: each reads the whole truth, or a good part of a second
/// of one core.
const BACKUPS_MAX: usize = 1;

/// Requests for the status that probe the other masters at one time: probes share their connection
/// with heartbeats.
const PROBES_MAX: usize = 16;

/// Everything that handlers need.
pub struct Api {
    /// The replicated truth.
    pub consensus: Consensus,
    /// Revisions of files and pillar.
    pub files: saltern_fileserver::Files,
    /// Where they come from.
    followers: Arc<Followers>,
    /// The pillars of minions.
    pub pillar: saltern_pillar::Pillars,
    /// Who this master is.
    pub credentials: Arc<Credentials>,
    /// Who is attached where.
    pub presence: Presence,
    /// The sessions of this master.
    pub sessions: Sessions,
    /// What guards the ports for minions, if there is one.
    pub(crate) proxy: Option<ZmtpProxy>,
    /// Streams of jobs and events.
    pub watch: Watch,
    /// Takes jobs.
    pub jobs: Arc<Jobs>,
    /// The edges.
    pub io: Io,
    /// What is counted.
    pub metrics: Metrics,
    /// Ends streams.
    pub stop: CancellationToken,
    /// Tasks of the master that requests start.
    pub(crate) tasks: TaskTracker,
    /// Asks this master to end in order.
    pub(crate) leave: CancellationToken,
    /// Its part in drills, if it can have any.
    pub(crate) drill: Option<Drill>,
    /// Reports of drills that were sent here.
    pub(crate) reports: Reports,
    /// Where minions were, for the page.
    pub(crate) history: History,
    /// Who may ask.
    authenticator: Authenticator,
    /// Places for streams.
    streams: FairBudget<Client>,
    /// Permits for reading the tables.
    reads: FairSemaphore<Client>,
    /// Places for requests that probe the other masters.
    probes: Semaphore,
    /// Places for joins.
    pub(crate) joins: FairBudget<Client>,
    /// Places for backups on their way out, and for exports of the keys.
    pub(crate) backups: Arc<Semaphore>,
    /// What the scheduled backups of this master came to, if it makes any.
    pub(crate) schedule: Option<BackupSchedule>,
    /// The cluster settings that this master's configuration sets.
    configured_settings: saltern_wire::settings::ConfiguredSettings,
}

/// What every handler answers.
pub type Answered<T> = Result<Json<Answer<T>>, HttpError>;

impl Api {
    /// The API of a running master. `token` is what lets callers in who are not root or this
    /// process's own user; `proxy` is what guards its ports for minions.
    pub fn new(
        node: &Node,
        token: Option<Zeroizing<String>>,
        proxy: Option<ZmtpProxy>,
        schedule: Option<BackupSchedule>,
        followers: Arc<Followers>,
    ) -> Arc<Self> {
        let own_uid = rustix::process::geteuid().as_raw();
        Arc::new(Self {
            consensus: node.consensus.clone(),
            files: node.files.clone(),
            followers,
            configured_settings: node.configured_settings.clone(),
            pillar: node.pillar.clone(),
            credentials: Arc::clone(&node.credentials),
            presence: node.presence.clone(),
            sessions: node.sessions.clone(),
            proxy,
            watch: node.watch.clone(),
            jobs: Arc::clone(&node.jobs),
            io: node.io.clone(),
            metrics: Metrics::new(),
            stop: node.stopping().clone(),
            tasks: node.tasks().clone(),
            leave: node.asked_to_leave().clone(),
            drill: node.drill.clone(),
            authenticator: Authenticator::new(token, own_uid)
                .over(Arc::new(node.consensus.clone()))
                .paced(Arc::clone(&node.io.clock)),
            reports: Reports::in_dir(Arc::clone(&node.io.disk), node.data_dir()),
            history: History::default(),
            streams: FairBudget::new(STREAMS_MAX),
            reads: FairSemaphore::new(READS_MAX, READS_WAITING_MAX),
            probes: Semaphore::new(PROBES_MAX),
            joins: FairBudget::new(JOINS_MAX),
            backups: Arc::new(Semaphore::new(BACKUPS_MAX)),
            schedule,
        })
    }

    /// Who decides about callers.
    pub(crate) fn authenticator(&self) -> &Authenticator {
        &self.authenticator
    }

    /// Counts what is refused, and tells who asked for it.
    pub(crate) fn rejections(&self) -> &Arc<RejectionLog> {
        self.consensus.rejections()
    }

    /// How long the client of the request that is served here still waits.
    pub(crate) fn left(&self) -> Duration {
        let deadline = asking().map(|asking| asking.deadline);
        deadline
            .map_or(REQUEST_TIMEOUT, |deadline| deadline.saturating_sub(self.io.clock.monotonic()))
    }

    /// Carries a command of `operator` into the log as long as that one waits.
    pub(crate) async fn propose(
        &self,
        operator: &Operator,
        command: Command,
        name: RequestId,
    ) -> Result<Committed, HttpError> {
        let write = ProposeRequest::control(command)
            .with_id(name)
            .on_behalf_of(operator.actor())
            .within(self.left());
        Ok(self.consensus.propose(write).await?)
    }

    /// Wraps what a write brought, which this master has applied.
    pub fn answer<T>(&self, value: T) -> Json<Answer<T>> {
        self.answer_to(asking().as_ref(), value)
    }

    /// The same for a request that is served elsewhere than in its task.
    fn answer_to<T>(&self, asking: Option<&Asking>, value: T) -> Json<Answer<T>> {
        let state = self.consensus.tables();

        // Time first: it never claims to be later than the revision beside it.
        let as_of = state.time();
        let revision = state.revision();

        // What a majority confirmed for this very request is not old, whatever became of its leader
        // since.
        let confirmed = asking.is_some_and(Asking::is_confirmed);
        let stale_ms = if confirmed { None } else { self.consensus.quorum().stale_ms };
        Json(Answer { revision, as_of, stale_ms, master: self.credentials.name.clone(), value })
    }

    /// Reads the tables at one revision, which the answer names. Entries may have to wait
    /// meanwhile: [`Tables::at_one_revision`].
    pub async fn read<T, F>(self: &Arc<Self>, read: F) -> Answered<T>
    where
        T: Send + 'static,
        F: Fn(&Api, &Tables) -> Result<T, HttpError> + Send + 'static,
    {
        let exact = self.read_in_steps(move |api, state| {
            let (revision, (as_of, value)) =
                state.at_one_revision(|| (state.time(), read(api, state)));
            Ok((revision, as_of, value?))
        });
        let Json(Answer { value: (revision, as_of, value), stale_ms, master, .. }) = exact.await?;
        Ok(Json(Answer { revision, as_of, stale_ms, master, value }))
    }

    /// Reads off the runtime's threads while entries are applied, so the answer's revision may be
    /// newer than parts of it. For what takes long or does not come from the tables, and is no list
    /// that a client follows events from.
    pub(crate) async fn read_in_steps<T, F>(self: &Arc<Self>, read: F) -> Answered<T>
    where
        T: Send + 'static,
        F: FnOnce(&Api, &Tables) -> Result<T, HttpError> + Send + 'static,
    {
        let api = Arc::clone(self);
        let asking = asking();
        let turn = self.turn_to_read().await?;
        let reading = tokio::task::spawn_blocking(move || {
            // The read goes on after its request has timed out, so it keeps its turn until it ends.
            let _turn = turn;
            let value = read(&api, api.consensus.tables())?;
            Ok(api.answer_to(asking.as_ref(), value))
        });

        reading.await.unwrap_or_else(|error| {
            tracing::error!(%error, "reading the tables ended early");
            Err(HttpError::new(
                ApiErrorCode::Internal,
                "this master could not read its data: see its log",
            ))
        })
    }

    /// The newest master list; `None` before the cluster was bootstrapped.
    pub fn master_list(&self) -> Option<MasterList> {
        let signed = self.consensus.tables().master_list()?;
        signed
            .peek()
            .inspect_err(|error| tracing::error!(%error, "the master list cannot be read"))
            .ok()
    }

    /// Waits for a turn to read the tables, as long as the client does.
    async fn turn_to_read(
        &self,
    ) -> Result<saltern_consensus::admission::semaphore::Permit<Client>, HttpError> {
        let client = asking().map_or(Client::Unknown, |asking| asking.client);
        let within = self.left();
        match tokio::time::timeout(within, self.reads.enter(client.clone())).await {
            Ok(Ok(place)) => Ok(place),
            Ok(Err(full)) => {
                self.rejections().refuse_of(Reason::ApiClient, &client.to_string());
                Err(HttpError::new(ApiErrorCode::Busy, format!("{full}: ask for less at once")))
            }
            Err(_) => {
                self.rejections().expire(Queue::Api);
                Err(asking::late(within, true))
            }
        }
    }

    /// A place for one more stream of `client`, given back when it is dropped.
    pub(crate) fn stream_place(&self, client: &Client) -> Result<Reservation<Client>, HttpError> {
        self.streams.take(client.clone(), 1).ok_or_else(|| {
            self.rejections().refuse_of(Reason::ApiClient, &client.to_string());
            let message = "this client watches as many streams as it may, \
                           or this master serves as many as it can: end some, \
                           or ask another master";
            HttpError::new(ApiErrorCode::Busy, message)
        })
    }
}

/// What guards the ports for minions, as far as operators hear of it.
#[derive(Clone)]
pub struct ZmtpProxy {
    /// What it did, by reason.
    pub counters: Arc<ProxyCounters>,
    /// To whom.
    pub violations: Arc<Violations>,
}

/// Every path, with who may ask and how long it may take. `pages` adds those of the web page.
pub fn router(api: Arc<Api>, pages: fn(&Arc<Api>, Patience) -> Router<Arc<Api>>) -> Router {
    let patience =
        Patience { clock: Arc::clone(&api.io.clock), rejections: Arc::clone(api.rejections()) };
    let guard = |mut handler: MethodRouter<Arc<Api>>, role: Option<Role>, has_deadline: bool| {
        // From the inside out: the caller is known before its deadline runs, and that before its
        // role is looked at.
        if let Some(role) = role {
            handler = handler
                .route_layer(from_fn_with_state((role, api.consensus.clone()), authorise::require));
        }
        if has_deadline {
            handler = handler.route_layer(from_fn_with_state(patience.clone(), deadline));
        }
        if role.is_some() {
            handler = handler
                .route_layer(from_fn_with_state(api.authenticator.clone(), authorise::authorise));
        }

        handler
    };

    let mut router = Router::new();
    for route in table::routes() {
        router = router.route(route.path, guard(route.handler, route.role, route.stream.is_none()));
    }

    router
        .route("/metrics", guard(get(health::metrics), Some(Role::Viewer), true))
        .route("/readyz", guard(get(health::readyz), None, true))
        .merge(git::router(&api))
        .merge(pages(&api, patience))
        .route("/livez", get(health::livez))
        .fallback(no_such_path)
        .method_not_allowed_fallback(no_such_method)
        .layer(from_fn_with_state(
            api.credentials.ca_fingerprint(),
            crate::http::cluster::require_own_ca,
        ))
        .layer(from_fn_with_state(Arc::clone(&api), health::count))
        .with_state(api)
}

/// The name of step `step` of the write `request`: the first bears its own name, further ones
/// derived names, the same for every retry.
pub(crate) fn step_name(request: RequestId, step: u32) -> RequestId {
    if step == 0 {
        return request;
    }

    let mut hasher = blake3::Hasher::new_derive_key("saltern 2026 request step");
    hasher.update(request.as_bytes()).update(&step.to_be_bytes());
    let mut bytes = [0; 16];
    hasher.finalize_xof().fill(&mut bytes);
    request.with_bytes(bytes)
}
