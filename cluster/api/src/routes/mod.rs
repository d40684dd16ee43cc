//! The HTTP API that a master offers to operators, with one module for each kind of resource. The
//! endpoints are declared in [`saltern_api_types::endpoints`], and `table.rs` gives each its
//! handler.
//!
//! ```text
//!   read ──────────────▶ authentication, deadline ─▶ wait until fresh, read the tables ─▶ reply
//!   write ─▶ catch up ─▶ authentication, deadline ─▶ propose, wait until applied here ──▶ reply
//! ```
//!
//! Every response carries a log index. The handlers keep these invariants:
//!
//! - A response's log index is never older than any data in it. A client that passes the index to
//!   its next request therefore never reads older data.
//! - A list shows the state at exactly its log index, so the events after that index are all that a
//!   client needs to keep the list current.
//! - A write is decided on current data (`writes.rs`). A selection, such as a pattern of minion
//!   keys, is resolved to exact names before anything is proposed.
//! - A write that is retried with the same request id gets the result of the first attempt. The id
//!   is first bound to the caller and the request (see [`extract::ClientRequestId`]).
//!
//! Lists are returned in pages of limited size, never as streams. The number of event streams is
//! limited, and all of them end when the master stops.

mod access;
mod adoption;
pub mod audit;
pub mod automation;
pub mod backup;
mod bad_rows;
mod binaries;
mod certificates;
pub mod changes;
pub mod clock;
pub mod cluster;
pub mod config;
pub mod drill;
pub mod drill_reports;
pub mod enrolment;
pub mod erased;
pub mod event;
pub mod event_history;
pub mod extract;
pub mod files;
pub mod filter;
pub mod forecast;
pub mod freeze;
mod gateway;
mod git;
pub mod health;
pub mod history;
mod hook;
pub mod inventory;
pub mod job;
pub mod job_control;
pub mod key;
pub mod login;
mod login_reports;
pub mod machine;
pub mod member;
pub mod metrics;
mod middleware;
pub mod mine;
pub mod minion;
pub mod moves;
pub mod obstacles;
pub mod oidc;
mod openapi;
pub mod orchestration;
pub mod output;
pub mod packages;
mod patterns;
pub mod pillar;
mod preview;
mod remote_write;
mod retries;
pub mod revisions;
pub mod rollout;
pub mod runner;
pub mod saved_command;
mod scrape;
mod signature;
pub mod statistics;
mod storage;
mod table;
pub mod token;
pub mod undo;
mod warnings;
pub mod webhook;
mod writes;
mod written;

pub use table::openapi_document;

use crate::http::json::Json;
use crate::http::request_context::{self, DeadlineState, RequestContext, current_request};
use crate::http::serve::{REQUEST_TIMEOUT, no_such_method, no_such_path};
use crate::http::users::LocalUsers;
use crate::http::{Authenticator, HttpError, Operator};
use crate::reports::DrillReports;
use axum::Router;
use axum::http::request::Parts;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use axum::routing::MethodRouter;
use erased::{get, post};
use futures::future::BoxFuture;
use metrics::Metrics;
use middleware::{Entrance, RouteGuard, enter, guard_route};
use saltern_api_types::endpoints::{CheckLiveness, CheckReadiness, DownloadMetrics, Endpoint};
use saltern_api_types::{Answer, ApiErrorCode};
use saltern_consensus::admission::Client;
use saltern_consensus::admission::budget::{FairBudget, Reservation};
use saltern_consensus::admission::rejections::{Queue, Reason, RejectionLog};
use saltern_consensus::admission::semaphore::FairSemaphore;
use saltern_consensus::handle::{Committed, Consensus, ProposeRequest};
use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::reloading::ReloadingCertificate;
use saltern_delivery::presence::Presence;
use saltern_delivery::presence::history::History;
use saltern_delivery::sessions::Sessions;
use saltern_delivery::submit::Jobs;
use saltern_delivery::watch::Watch;
use saltern_identity::Providers;
use saltern_members::drill::Drill;
use saltern_model::access::Role;
use saltern_node::Node;
use saltern_node::backup_schedule::BackupSchedule;
use saltern_pubsub::zmq::{ProxyCounters, Violations};
use saltern_sources::Followers;
use saltern_statistics::summary::Summaries;
use saltern_store::Tables;
use saltern_store::command::Command;
use saltern_system::lock::Mutex;
use saltern_system::panic;
use saltern_wire::io::Io;
use saltern_wire::master::MasterList;
use saltern_wire::opaque::Opaque;
use saltern_wire::{RequestId, fault_point};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use zeroize::Zeroizing;

/// The maximum number of open event streams. Each stream takes a connection and receives a copy of
/// every event. A single client may hold only as many streams as it leaves free for others.
const STREAMS_MAX: usize = 256;

/// The maximum number of concurrent reads of the tables. Reads are CPU-bound, and each holds its
/// response in memory.
const READS_MAX: usize = 8;

/// The maximum number of one client's read requests that may be queued for their turn to read the
/// tables. This is about the number of connections that a client may open.
const READS_WAITING_MAX: usize = 1024;

/// The maximum number of concurrent requests to join the cluster as a master. One client gets at
/// most half of them. The route needs no API token, and each join token that this master does not
/// have costs a round trip to a majority.
const JOINS_MAX: usize = 16;

/// The maximum number of concurrent backups and key exports. A backup reads the entire replicated
/// state, and an export takes most of a second of CPU time.
const BACKUPS_MAX: usize = 1;

/// The maximum number of status requests that may probe the other masters concurrently. The limit
/// protects Raft's heartbeats, which use the same connection as the probes.
const PROBES_MAX: usize = 16;

/// The longest time for which a request waits for work to end. It is below the time after which a
/// client also tries the next master.
const LONG_POLL_MAX: Duration = Duration::from_secs(1);

/// The state that all API handlers share: handles to the master's subsystems, and concurrency
/// limits.
pub struct Api {
    /// The handle for proposing commands and reading the replicated state.
    pub consensus: Consensus,
    /// The file server, which stores the revisions of the state and pillar files.
    pub files: saltern_fileserver::Files,
    /// The tasks that watch the directories and git remotes from which state and pillar files are
    /// published.
    followers: Arc<Followers>,
    /// The service that renders the pillars of minions.
    pub pillar: saltern_render::Pillars,
    /// This master's name, keys and certificates.
    pub credentials: Arc<Credentials>,
    /// The operator's own TLS certificates, of which each port has at most one.
    certificates: Mutex<Vec<Arc<ReloadingCertificate>>>,
    /// The view of which minion is connected to which master.
    pub presence: Presence,
    /// The minion sessions of this master.
    pub sessions: Sessions,
    /// The statistics of all hosts.
    pub statistics: saltern_statistics::Statistics,
    /// The progress of remote write, which is empty unless this master uses it.
    remote_write: saltern_statistics::remote_write::Progress,
    /// The gateway for stock minions, if this master has one.
    gateway: Option<saltern_node::Gateway>,
    /// The statistics of the ZMTP proxy in front of the minion ports, if a proxy is running.
    pub(crate) proxy: Option<ZmtpProxy>,
    /// The source of job streams and event streams.
    pub watch: Watch,
    /// The service that submits jobs.
    pub jobs: Arc<Jobs>,
    /// The driver of the reactor's rules and other automations.
    pub automations: saltern_automation::Automations,
    /// The runner and wheel functions.
    runners: saltern_automation::runners::Runners,
    /// The clock, disk and other I/O dependencies, which tests can replace.
    pub io: Io,
    /// The API's own Prometheus metrics.
    pub metrics: Metrics,
    /// The token that is cancelled when the master stops. Cancelling it ends all streams.
    pub stop: CancellationToken,
    /// The master's tracker for background tasks that requests start.
    pub(crate) tasks: TaskTracker,
    /// The token that a handler cancels to shut this master down gracefully.
    pub(crate) leave: CancellationToken,
    /// This master's lease and active faults in a fault-injection exercise (a drill), or `None` if
    /// it cannot take part in drills.
    pub(crate) drill: Option<Drill>,
    /// The reports of fault-injection drills that are stored on this master.
    pub(crate) reports: DrillReports,
    /// The recent history of where minions were connected, for the web UI.
    pub history: History,
    /// The main figures of each host's newest statistics.
    pub summaries: Summaries,
    /// The metrics of the streams of live output.
    output: output::OutputMetrics,
    /// The counts of the previews of branches.
    previews: preview::PreviewMetrics,
    /// The limit on the requests of webhooks, and their counts.
    hooks: hook::Hooks,
    /// The identity providers that this master is configured for.
    pub providers: Arc<Providers>,
    /// The limits on sign-ins, and their reports.
    logins: login::Logins,
    /// The limit on the requests of single sign-on.
    oidc_limiter: oidc::OidcLimiter,
    /// The authenticator that identifies callers.
    authenticator: Authenticator,
    /// The slots for event streams, shared fairly among clients.
    streams: FairBudget<Client>,
    /// Permits for reading the tables.
    reads: FairSemaphore<Client>,
    /// Permits for requests that probe the other masters.
    probes: Semaphore,
    /// The slots for join requests, shared fairly among clients.
    pub(crate) joins: FairBudget<Client>,
    /// Permits for backup downloads and key exports.
    pub(crate) backups: Arc<Semaphore>,
    /// The results of this master's scheduled backups, or `None` if it has no backup schedule.
    pub(crate) schedule: Option<BackupSchedule>,
    /// The cluster settings that this master's configuration sets.
    configured_settings: saltern_model::settings::ConfiguredSettings,
}

/// The result of a handler: a JSON response with its log index, or an HTTP error.
pub type ApiResult<T> = Result<Json<Answer<T>>, HttpError>;

impl Api {
    /// Creates the API of the running master `node`.
    ///
    /// `token` is the bootstrap token, which authenticates callers other than root and the user
    /// that this process runs as. `proxy` holds the statistics of the ZMTP proxy in front of the
    /// minion ports, and `schedule` the results of scheduled backups. `followers` watch the sources
    /// of state and pillar files, and `providers` check who signs in.
    pub fn new(
        node: &Node,
        token: Option<Zeroizing<String>>,
        proxy: Option<ZmtpProxy>,
        schedule: Option<BackupSchedule>,
        followers: Arc<Followers>,
        providers: Providers,
    ) -> Arc<Self> {
        node.runners.attach_sources(Arc::clone(&followers));

        let own_uid = rustix::process::geteuid().as_raw();
        let local_users = LocalUsers::new(node.consensus.clone(), Arc::clone(&node.io.clock));
        Arc::new(Self {
            consensus: node.consensus.clone(),
            files: node.files.clone(),
            followers,
            configured_settings: node.configured_settings.clone(),
            pillar: node.pillar.clone(),
            credentials: Arc::clone(&node.credentials),
            certificates: Mutex::default(),
            presence: node.presence.clone(),
            sessions: node.sessions.clone(),
            statistics: node.statistics.clone(),
            remote_write: node.remote_write.clone(),
            gateway: node.gateway.clone(),
            proxy,
            watch: node.watch.clone(),
            jobs: Arc::clone(&node.jobs),
            automations: node.automations.clone(),
            runners: node.runners.clone(),
            io: node.io.clone(),
            metrics: Metrics::new(),
            stop: node.stopping().clone(),
            tasks: node.tasks().clone(),
            leave: node.shutdown_requested().clone(),
            drill: node.drill.clone(),
            providers: Arc::new(providers),
            logins: login::Logins::new(node),
            oidc_limiter: oidc::OidcLimiter::default(),
            authenticator: Authenticator::new(token, own_uid)
                .with_replica(Arc::new(node.consensus.clone()))
                .with_local_users(local_users)
                .with_rate_limits(Arc::clone(&node.io.clock)),
            reports: DrillReports::in_dir(Arc::clone(&node.io.disk), node.data_dir()),
            history: History::default(),
            summaries: Summaries::default(),
            output: output::OutputMetrics::default(),
            previews: preview::PreviewMetrics::default(),
            hooks: hook::Hooks::new(),
            streams: FairBudget::new(STREAMS_MAX),
            reads: FairSemaphore::new(READS_MAX, READS_WAITING_MAX),
            probes: Semaphore::new(PROBES_MAX),
            joins: FairBudget::new(JOINS_MAX),
            backups: Arc::new(Semaphore::new(BACKUPS_MAX)),
            schedule,
        })
    }

    /// Returns the authenticator that identifies callers.
    pub fn authenticator(&self) -> &Authenticator {
        &self.authenticator
    }

    /// Returns the log that counts rejected requests and records which clients sent them.
    pub(crate) fn rejections(&self) -> &Arc<RejectionLog> {
        self.consensus.rejections()
    }

    /// Returns the time left until the deadline of the request that the current task is serving.
    /// Outside of a request, returns the default request timeout.
    pub(crate) fn time_left(&self) -> Duration {
        let deadline = current_request().map(|context| context.deadline);
        deadline
            .map_or(REQUEST_TIMEOUT, |deadline| deadline.saturating_sub(self.io.clock.monotonic()))
    }

    /// Proposes `command` to the Raft log on behalf of `operator` and waits until it is applied, at
    /// most until the current request's deadline.
    pub(crate) async fn propose(
        &self,
        operator: &Operator,
        command: Command,
        request_id: RequestId,
    ) -> Result<Committed, HttpError> {
        self.propose_with_response(operator, command, request_id, None).await
    }

    /// Like [`Self::propose`], but also stores `response` for [`retries`].
    async fn propose_with_response(
        &self,
        operator: &Operator,
        command: Command,
        request_id: RequestId,
        response: Option<Opaque>,
    ) -> Result<Committed, HttpError> {
        let proposal = ProposeRequest::control(command)
            .with_id(request_id)
            .with_api_response(response)
            .on_behalf_of(operator.actor())
            .within(self.time_left());
        let committed = self.consensus.propose(proposal).await?;
        fault_point!("request.propose.after");
        Ok(committed)
    }

    /// Wraps the result of a write in a response that carries this master's current log index. The
    /// write must already have been applied on this master.
    pub fn answer<T>(&self, value: T) -> Json<Answer<T>> {
        self.answer_to(current_request().as_ref(), value)
    }

    /// Wraps `value` in a response that carries this master's current log index and how long it
    /// has been without a quorum. `context` is passed explicitly, so this also works outside of
    /// the request's task.
    fn answer_to<T>(&self, context: Option<&RequestContext>, value: T) -> Json<Answer<T>> {
        let tables = self.consensus.tables();

        // Read the time before the log index, so that the time is never later than that entry.
        let as_of = tables.time();
        let log_index = tables.revision();

        // A read that a majority confirmed for this very request is not stale, even if the leader
        // has been lost since.
        let confirmed = context.is_some_and(RequestContext::is_confirmed);
        let stale_ms = if confirmed { None } else { self.consensus.quorum().stale_ms };
        Json(Answer { log_index, as_of, stale_ms, master: self.credentials.name.clone(), value })
    }

    /// Runs `read` on the tables at a single log index, and returns the result with that index.
    /// Applying log entries may have to wait meanwhile (see [`Tables::at_one_revision`]).
    ///
    /// Fails if `read` fails, if the client has too many reads waiting, or if no read
    /// permit becomes free before the request's deadline.
    pub async fn read<T, F>(self: &Arc<Self>, read: F) -> ApiResult<T>
    where
        T: Send + 'static,
        F: Fn(&Api, &Tables) -> Result<T, HttpError> + Send + 'static,
    {
        let exact = self.read_unpinned(move |api, tables| {
            let (log_index, (as_of, value)) =
                tables.at_one_revision(|| (tables.time(), read(api, tables)));
            Ok((log_index, as_of, value?))
        });
        let Json(Answer { value: (log_index, as_of, value), stale_ms, master, .. }) = exact.await?;
        Ok(Json(Answer { log_index, as_of, stale_ms, master, value }))
    }

    /// Runs `read` on a blocking thread while log entries continue to be applied. Parts of the
    /// result may therefore be older than the log index in the response.
    ///
    /// Use this for slow reads and for data that is not in the tables. Do not use it for a list
    /// that a client keeps current by following events.
    pub async fn read_unpinned<T, F>(self: &Arc<Self>, read: F) -> ApiResult<T>
    where
        T: Send + 'static,
        F: FnOnce(&Api, &Tables) -> Result<T, HttpError> + Send + 'static,
    {
        let api = Arc::clone(self);
        let context = current_request();
        let permit = self.acquire_read_permit().await?;
        let reading = panic::spawn_blocking(move || {
            // The read continues after its request has timed out, so it holds the permit until it
            // finishes.
            let _permit = permit;
            fault_point!("request.read.before");
            let value = read(&api, api.consensus.tables())?;
            Ok(api.answer_to(context.as_ref(), value))
        });

        reading.await.unwrap_or_else(|error| {
            tracing::error!(%error, "a read of the cluster state was aborted; the API request \
                                     failed, and unless the master is shutting down, this is a \
                                     bug, please report it");
            Err(HttpError::new(
                ApiErrorCode::Internal,
                "this master cannot read the cluster state; check its log, and use another master \
                 in the meantime",
            ))
        })
    }

    /// Advances the `as_of` of a response to the current cluster time, unless the response is
    /// stale. A client needs that time to say how long something has been running, because the log
    /// of an idle cluster gets an entry only once a minute.
    pub(crate) fn as_of_now<T>(&self, mut answer: Json<Answer<T>>) -> Json<Answer<T>> {
        if answer.0.stale_ms.is_none() {
            answer.0.as_of = answer.0.as_of.max(self.consensus.now());
        }
        answer
    }

    /// Waits until `is_done` holds for the tables, but for no longer than [`LONG_POLL_MAX`].
    /// `is_done` is called after every batch of log entries, so it must be cheap.
    ///
    /// Fails if `is_done` fails.
    pub(crate) async fn wait_briefly(
        &self,
        is_done: impl Fn(&Tables) -> Result<bool, HttpError>,
    ) -> Result<(), HttpError> {
        let mut applied = self.consensus.applied();
        let waiting = async move {
            loop {
                applied.mark_unchanged();
                let has_finished = is_done(self.consensus.tables())?;
                if has_finished || applied.changed().await.is_err() {
                    return Ok(());
                }
            }
        };
        let timeout = LONG_POLL_MAX.min(self.time_left() / 2);
        tokio::time::timeout(timeout, waiting).await.unwrap_or(Ok(()))
    }

    /// Runs `work` in a background task, so that it finishes even if the client disconnects.
    /// Returns `None` if the master stops first. A panic in `work` counts as one of the request.
    pub(crate) async fn run_in_background<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let work = self.stop.clone().run_until_cancelled_owned(panic::inherit(work));
        let ended = self.tasks.spawn(work).await.ok()??;
        Some(ended.unwrap_or_else(|panicked| panicked.resume()))
    }

    /// Returns the newest master list. Returns `None` before the cluster has been bootstrapped.
    pub fn master_list(&self) -> Option<MasterList> {
        self.consensus.tables().decoded_master_list()
    }

    /// Waits for a permit to read the tables, at most until the current request's deadline.
    ///
    /// Fails at once with `Busy` if the client already has too many reads waiting.
    async fn acquire_read_permit(
        &self,
    ) -> Result<saltern_consensus::admission::semaphore::Permit<Client>, HttpError> {
        let client = current_request().map_or(Client::Unknown, |context| context.client);
        let timeout = self.time_left();
        match tokio::time::timeout(timeout, self.reads.acquire(client.clone())).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(full)) => {
                self.rejections().count_and_report(Reason::ApiClient, &client.to_string());
                Err(HttpError::new(
                    ApiErrorCode::Busy,
                    format!("{full}; send fewer API requests at a time"),
                ))
            }
            Err(_) => {
                self.rejections().count_expired(Queue::Api);
                Err(request_context::timeout_error(timeout, true))
            }
        }
    }

    /// Reserves a slot for one more event stream of `client`. Dropping the reservation frees the
    /// slot.
    ///
    /// Fails with `Busy` if the client or this master has reached its limit of streams.
    pub(crate) fn reserve_stream_slot(
        &self,
        client: &Client,
    ) -> Result<Reservation<Client>, HttpError> {
        self.streams.take(client.clone(), 1).ok_or_else(|| {
            self.rejections().count_and_report(Reason::ApiClient, &client.to_string());
            let message = "too many open streams for this client or on this master; close some \
                           event or job streams, or use another master";
            HttpError::new(ApiErrorCode::Busy, message)
        })
    }
}

/// The statistics that the API reports about the ZMTP proxy, which limits connections and rejects
/// malformed frames on the minion ports.
#[derive(Clone)]
pub struct ZmtpProxy {
    /// The counters of the proxy's actions, by reason.
    pub counters: Arc<ProxyCounters>,
    /// The peers that broke the proxy's rules.
    pub violations: Arc<Violations>,
}

/// A function that shows an error as a page, for the request with these [`Parts`].
pub type ErrorPage = for<'a> fn(&'a Api, Parts, HttpError) -> BoxFuture<'a, Response>;

/// The parts of the web UI that the router needs.
pub struct Pages {
    /// The function that builds the routes.
    pub routes: fn(&Arc<Api>, DeadlineState) -> Router<Arc<Api>>,
    /// The function that shows why a request was refused before it reached those routes.
    pub error_page: ErrorPage,
}

/// Builds the router for the entire API, with authentication, a role check and a deadline on each
/// route that needs them. With `pages`, it includes the web UI.
pub fn router(api: Arc<Api>, pages: Option<Pages>) -> Router {
    let deadlines = DeadlineState {
        clock: Arc::clone(&api.io.clock),
        rejections: Arc::clone(api.rejections()),
    };

    // Wraps a handler in its middleware. Without a `role`, the route needs no authentication.
    let guard = |handler: MethodRouter<Arc<Api>>, role, has_deadline: bool, parameters| {
        let deadlines = has_deadline.then(|| deadlines.clone());
        let guard = Arc::new(RouteGuard { api: Arc::clone(&api), role, deadlines, parameters });
        handler.route_layer(from_fn_with_state(guard, guard_route))
    };

    let mut router = Router::new();
    for route in table::routes() {
        let has_deadline = route.stream.is_none();
        let parameters = Some(route.query_parameters());
        let handler = guard(route.handler, route.role, has_deadline, parameters);
        router = router.route(route.path, handler);
    }

    let entrance = Entrance {
        api: Arc::clone(&api),
        own_ca: api.credentials.ca_fingerprint(),
        error_page: pages.as_ref().map(|pages| pages.error_page),
    };

    // Monitoring systems and the senders of webhooks may add query parameters of their own.
    let guard = |handler, role| guard(handler, role, /* has_deadline */ true, None);
    router
        .route(DownloadMetrics::PATH, guard(get(health::metrics), Some(Role::Viewer)))
        .route("/metrics/hosts/{id}", guard(get(scrape::host), Some(Role::Viewer)))
        .route(CheckReadiness::PATH, guard(get(health::readyz), None))
        .route("/hook/{name}", guard(post(hook::receive), None))
        .route("/hook/{name}/", guard(post(hook::receive), None))
        .route("/hook/{name}/{*path}", guard(post(hook::receive), None))
        .merge(git::router(&api))
        .merge(pages.map_or_else(Router::new, |pages| (pages.routes)(&api, deadlines)))
        .route(CheckLiveness::PATH, get(health::livez))
        .fallback(no_such_path)
        .method_not_allowed_fallback(no_such_method)
        .layer(from_fn_with_state(Arc::new(entrance), enter))
        .with_state(api)
}

/// Returns the request id for one step of a write that needs several proposals.
///
/// Step 0 uses `request` itself. Later steps use ids derived from it, which are the same on every
/// retry.
pub fn step_request_id(request: RequestId, step: u32) -> RequestId {
    if step == 0 {
        return request;
    }

    let mut hasher = blake3::Hasher::new_derive_key("saltern 2026 request step");
    hasher.update(request.as_bytes()).update(&step.to_be_bytes());
    let mut bytes = [0; 16];
    hasher.finalize_xof().fill(&mut bytes);
    request.with_bytes(bytes)
}
