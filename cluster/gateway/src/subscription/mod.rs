//! Serves one connection to the publish port.
//!
//! A subscriber does not say who it is. It therefore gets a *probe*, a harmless job that is sent on
//! this connection alone. The minion whose authenticated return has the probe's jid is the
//! subscriber. From then on the connection is that minion's session, and carries only its jobs.

mod pace;
mod recovery;
mod refresh;

use crate::context::{Context, Minion, unreadable};
use crate::keys::Keys;
use crate::last_good;
use crate::outcomes::refusal;
use crate::queries::Query;
use crate::reports;
use crate::services::{BUSY, Services, crypto_failed, network};
use crate::translate::{Translation, translate};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pace::Pace;
use saltern_delivery::sessions::stock::StockSession;
use saltern_model::stock::{Environments, Finding, QueryAnswer};
use saltern_pubsub::zmq::stock::PublishConnection;
use saltern_salt_protocol::{ProtocolError, Publication, Recipient};
use saltern_store::gateway::Claim;
use saltern_wire::io::draw;
use saltern_wire::job::{Job, Progress};
use saltern_wire::plan::needs_exact_revisions;
use saltern_wire::session::{CallError, ToMinion};
use saltern_wire::stock::{StockConfig, StockReport};
use saltern_wire::{JobId, Map, MinionId, Value, fault_point};
use std::sync::Arc;
use std::time::Duration;

/// The number of probes that may time out before the connection is closed. A real minion then
/// opens another.
const PROBES_MAX: usize = 3;

/// The pause before a query for the grains is repeated.
const GRAINS_PAUSE: Duration = Duration::from_secs(20);

/// The time after which a new session first clears its minion's job cache. Lost returns have long
/// been recovered by then.
const FIRST_CLEARING_AFTER: Duration = Duration::from_secs(3600);

/// The interval at which a minion's job cache is cleared.
const CLEARING_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The time for which a connection stays open after another one of its minion has replaced it. A
/// clone would otherwise reconnect at once, and the two would keep replacing each other.
const REPLACED_LINGER: Duration = Duration::from_secs(120);

/// The time for which a follower leaves a job to the leader, if the minion is attached to both. The
/// leader learns of the job first, so the follower's claim would only be a wasted log entry.
const LEADER_HEAD_START: Duration = Duration::from_millis(100);

/// The user that a minion's log names for queries.
const QUERY_USER: &str = "saltern";

/// A connection to the publish port whose minion is known.
struct Subscription<'a> {
    services: &'a Services,
    connection: &'a PublishConnection,
    minion: &'a Minion,
    /// The number of the minion's process, if the probe has found it out.
    process: Option<u64>,
    /// The minion's configuration, if the probe has found it out.
    config: Option<StockConfig>,
    /// The environments of the minion's own pillar, as far as the probe has found them out.
    environments: Environments,
    /// The lock that keeps publications in the order of their serial numbers.
    sending: tokio::sync::Mutex<()>,
    /// The speed of the minion's answers. A query holds the lock, so only one is open at a time.
    pace: tokio::sync::Mutex<Pace>,
}

/// A job or a query, in the form in which a stock minion runs it.
struct Message {
    jid: JobId,
    function: String,
    arguments: Vec<Value>,
    keywords: Map,
    user: String,
    /// The minion that has asked for the job through `publish.*`.
    peer: Option<MinionId>,
}

impl Message {
    /// Returns `job` with the call into which it has been translated.
    fn of_job(job: &Job, function: String, arguments: Vec<Value>, keywords: Map) -> Self {
        let user = job.user.clone();
        Self { jid: job.jid, function, arguments, keywords, user, peer: job.peer.clone() }
    }

    fn of_query(jid: JobId, query: Query) -> Self {
        let (function, arguments) = query.call();
        let user = QUERY_USER.to_owned();
        Self { jid, function: function.into(), arguments, keywords: Map::new(), user, peer: None }
    }

    fn seal(
        self,
        recipient: Recipient<'_>,
        serial: u64,
        keys: &Keys,
        is_signed: bool,
        iv: [u8; 16],
    ) -> Result<Vec<u8>, ProtocolError> {
        let publication = Publication {
            jid: &self.jid.to_string(),
            serial,
            recipient,
            function: &self.function,
            arguments: &self.arguments,
            keywords: &self.keywords,
            user: &self.user,
            peer: self.peer.as_ref().map(MinionId::as_str),
        };
        publication.seal(&keys.publication, is_signed.then_some(&*keys.master), iv)
    }
}

/// Serves `connection` until it closes, or until its minion's session ends. This is cancel safe.
pub(crate) async fn serve(services: Arc<Services>, connection: PublishConnection) {
    tokio::select! {
        biased;
        () = connection.closed() => {}
        result = attach_and_publish(&services, &connection) => {
            tracing::debug!(peer = %connection.peer(), ?result, "closing a stock minion's subscription");
        }
    }
}

async fn attach_and_publish(
    services: &Services,
    connection: &PublishConnection,
) -> Result<(), CallError> {
    let (answer, pace) = identify(services, connection).await?;
    let accepted = services.accepted(&answer.minion);
    let accepted = accepted.filter(|accepted| accepted.minion.identity == answer.identity);
    let minion = &accepted.as_ref().ok_or(CallError::NotAccepted)?.minion;
    connection.authenticated();

    let (version, process, config, environments) = match &answer.finding {
        Finding::Minion { version, process, config, environments } => {
            (Some(&**version), *process, Some(*config), environments.clone())
        }
        Finding::Found | Finding::NotFound | Finding::Failed => Default::default(),
    };
    let peer = connection.peer().to_string();
    let report = StockReport { config };
    let sessions = &services.context.sessions;
    let attaching = sessions.attach_stock(&minion.caller, minion.identity, version, report, &peer);
    let session = Box::pin(attaching).await?;

    let sending = tokio::sync::Mutex::default();
    let pace = tokio::sync::Mutex::new(pace);
    let subscription =
        Subscription { services, connection, minion, process, config, environments, sending, pace };
    tokio::select! {
        () = subscription.publish_offers(session) => {}
        () = subscription.recover_jobs() => {}
        () = subscription.refresh_pillar() => {}
        () = subscription.keep_house() => {}
    }

    if sessions.roster().get(&minion.identity).is_some() {
        tokio::time::sleep(REPLACED_LINGER).await;
    }
    Ok(())
}

/// Probes the subscriber until it answers, and returns the answer with its speed.
///
/// Fails with `NotAccepted` if the subscriber never answers.
async fn identify(
    services: &Services,
    connection: &PublishConnection,
) -> Result<(QueryAnswer, Pace), CallError> {
    let clock = &services.context.io.clock;
    let mut pace = Pace::default();
    let mut answers = FuturesUnordered::new();
    for _ in 0..PROBES_MAX {
        // The probe is signed, because it is not yet known whether the minion requires that.
        let query = services.queries.open(&services.context);
        let probe = Message::of_query(query.jid, Query::Probe);
        let keys = services.keys().map_err(|_| BUSY)?;
        let iv = draw(&*services.context.io.entropy);
        let serial = services.next_serial();
        let seal = move || probe.seal(Recipient::Any, serial, &keys, true, iv);
        let sealed = services.stranger_workers.run(&network(connection.peer()), seal).await;
        connection.send(sealed.map_err(|_| BUSY)?.map_err(crypto_failed)?);

        // A busy minion may still answer an earlier probe.
        let sent = clock.monotonic();
        answers.push(async move { query.answer().await.map(|answer| (answer, sent)) });
        let answer = tokio::time::timeout(pace.timeout(), answers.next()).await;
        if let Ok(Some(Some((answer, sent)))) = answer {
            return Ok((answer, Pace::answered_in(clock.monotonic().saturating_sub(sent))));
        }
        pace.back_off();
    }
    Err(CallError::NotAccepted)
}

impl Subscription<'_> {
    /// Publishes the jobs that are offered to the minion, until its `session` is ended.
    async fn publish_offers(&self, mut session: StockSession) {
        while let Some(message) = session.recv().await {
            // All other messages manage the connections of a native minion. The job comes from the
            // replicated state, so a master has verified its signature.
            let ToMinion::Offer(offer) = &*message else { continue };
            let Ok(job) = offer.job.decode_unverified() else { continue };

            // A job that was not claimed is offered again.
            if let Err(error) = Box::pin(self.publish(&job)).await {
                tracing::debug!(minion = %self.minion.id, jid = %job.jid, %error, "cannot publish a job yet");
            }
        }
    }

    /// Claims `job` and publishes it, unless another master is faster or the job is refused.
    async fn publish(&self, job: &Job) -> Result<(), CallError> {
        let Services { context, claims, .. } = self.services;
        if self.is_unclaimed(job.jid)? && self.is_also_at_leader() {
            tokio::time::sleep(LEADER_HEAD_START).await;
        }
        if !self.is_unclaimed(job.jid)? {
            return Ok(());
        }

        // The claim would be refused, and would cost a log entry each time the job is offered.
        let tables = context.tables();
        if tables.blocking_given_up_run(job.jid, self.minion.ordinal).map_err(unreadable)?.is_some()
            || tables.conflicting_run(job.jid, self.minion.ordinal).map_err(unreadable)?.is_some()
        {
            return Ok(());
        }

        // An answer needs the claim too, because another master may decide differently.
        let mut translation = translate(context, self.minion, job).await?;
        if matches!(translation, Translation::Publish { .. })
            && self.would_redirect_own_run(job).await?
        {
            translation = Translation::Answer(refusal(
                "this stock minion is running states of its own, which would get the revisions of \
                 this job; try again when that run has ended",
            ));
        }

        let claim = Claim {
            jid: job.jid,
            minion: self.minion.ordinal,
            process: self.process,
            nonce: u64::from_be_bytes(draw(&*context.io.entropy)),
        };
        if !claims.submit(claim).await {
            return Ok(());
        }

        match translation {
            Translation::Answer(outcome) => {
                if outcome.success {
                    last_good::note_return(context, self.minion, job.jid, &outcome).await;
                }
                reports::record(context, self.minion, job.jid, &outcome).await?;
            }
            Translation::Publish { function, arguments, keywords } => {
                fault_point!("publish.before");
                self.send(Message::of_job(job, function, arguments, keywords)).await?;
            }
        }
        Ok(())
    }

    /// Returns whether sending `job` now would change the files of a state run that the minion has
    /// started itself, for example from a schedule. That is so if the job belongs to a plan or a
    /// rollout and has other revisions than the current ones, because the gateway serves all of the
    /// minion's requests from the job's revisions.
    ///
    /// Fails if the minion does not answer.
    async fn would_redirect_own_run(&self, job: &Job) -> Result<bool, CallError> {
        let is_exact = needs_exact_revisions(&job.function, &job.keywords);
        let Some(own) = job.revisions.as_ref().filter(|_| is_exact) else { return Ok(false) };
        let current = self.services.context.tables().revisions();
        if own.files == current.files && own.pillar == current.pillar {
            return Ok(false);
        }
        Ok(self.ask(Query::FindOwnRun).await.ok_or(BUSY)? == Finding::Found)
    }

    /// Returns whether job `jid` waits for a master to claim it for the minion.
    fn is_unclaimed(&self, jid: JobId) -> Result<bool, CallError> {
        let progress = self.services.context.tables().progress_of(&jid, self.minion.ordinal);
        let progress = progress.map_err(unreadable)?;
        Ok(matches!(progress, Some((Progress::Waiting, _))))
    }

    /// Returns whether another master is the leader, and the minion is attached to it too.
    fn is_also_at_leader(&self) -> bool {
        let Context { consensus, presence, .. } = &self.services.context;
        consensus.quorum().leader.is_some_and(|leader| {
            leader != consensus.id()
                && presence.stock_reports(&self.minion.id).contains_key(&leader)
        })
    }

    /// Fetches the minion's grains if the cluster has none, and clears its job cache daily. It
    /// never returns.
    async fn keep_house(&self) {
        let context = &self.services.context;
        let facts = || context.tables().facts(&self.minion.id).ok().flatten();
        while facts().is_none_or(|stored| stored.facts.is_empty()) {
            if self.ask(Query::Grains).await.is_some() {
                break;
            }
            tokio::time::sleep(GRAINS_PAUSE).await;
        }

        tokio::time::sleep(FIRST_CLEARING_AFTER).await;
        loop {
            let has_cache = self.config.is_none_or(|config| config.cache_jobs);
            if has_cache && !context.presence.is_at_lower_master(&self.minion.id) {
                self.ask(Query::ClearJobCache).await;
            }
            tokio::time::sleep(CLEARING_INTERVAL).await;
        }
    }

    /// Publishes `query` once the previous one has ended, and returns its result. Returns `None` if
    /// no answer arrives in time.
    async fn ask(&self, query: Query) -> Option<Finding> {
        let context = &self.services.context;
        let mut pace = self.pace.lock().await;
        let open = self.services.queries.open(context);
        self.send(Message::of_query(open.jid, query)).await.ok()?;

        let sent = context.io.clock.monotonic();
        let timeout = pace.timeout();
        let Ok(Some(answer)) = tokio::time::timeout(timeout, open.answer()).await else {
            pace.back_off();
            return None;
        };

        *pace = Pace::answered_in(context.io.clock.monotonic().saturating_sub(sent));
        (answer.identity == self.minion.identity).then_some(answer.finding)
    }

    /// Queues `message` for the minion, with a signature if the minion may check that.
    ///
    /// Fails if the minion's key has been revoked, or if this master cannot encrypt the message.
    async fn send(&self, message: Message) -> Result<(), CallError> {
        let Self { services, minion, .. } = self;
        let _sending = self.sending.lock().await;
        let serial = services.next_serial();
        let keys = services.keys().map_err(|_| BUSY)?;
        let iv = draw(&*services.context.io.entropy);
        let is_signed = self.config.is_none_or(|config| config.sign_pub_messages);

        let id = minion.id.clone();
        let seal =
            move || message.seal(Recipient::Minion(id.as_str()), serial, &keys, is_signed, iv);
        let sealed = if is_signed {
            services.sign_for(minion, seal).await?
        } else {
            seal().map_err(crypto_failed)?
        };

        if !services.context.is_accepted(minion) {
            return Err(CallError::NotAccepted);
        }
        self.connection.send(sealed);
        Ok(())
    }
}
