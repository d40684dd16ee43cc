//! Handles the messages that a master sends to the minion.
//!
//! A master with a valid certificate is not trusted yet, because it may have been removed from the
//! cluster. The minion *admits* it once the master is in a master list that is proven to be the
//! newest. Until then, the master's other messages are held back.

use super::connection::Connection;
use super::core::AgentCore;
use crate::refusals::reason_of_master_list;
use crate::trust::MasterListing;
use saltern_wire::MasterId;
use saltern_wire::agent::remedy_for_clone;
use saltern_wire::cast;
use saltern_wire::crypto::Signed;
use saltern_wire::fanout::{Broadcast, Keepalive, Offer};
use saltern_wire::feature_level::LEVEL;
use saltern_wire::io::draw;
use saltern_wire::master::MasterList;
use saltern_wire::session::{Attach, KeyStatus, MoveReason, SessionRole, ToMaster, ToMinion};
use std::time::Duration;

/// The longest time that the delivery of a job to a connected minion normally takes.
const DELIVERY_TIME_MAX: Duration = Duration::from_secs(5);

/// The time that a master with a valid certificate has to prove that it is in the newest master
/// list. It is long because the masters may be admitting a whole fleet, which a second handshake
/// would only delay.
const ADMIT_TIME: Duration = Duration::from_secs(15);

/// The time that a master has to prove its membership if the minion's own master list lacks it. It
/// is short because such a master has probably been removed.
const UNLISTED_ADMIT_TIME: Duration = Duration::from_secs(5);

/// The maximum time that the minion spends on one request to move to another master.
const MOVE_WITHIN_MAX: Duration = Duration::from_secs(60);

/// The decision on a connection to a master, after one of its events has been handled.
pub(super) enum ConnectionAction {
    /// Keep the connection.
    Stay,
    /// Close the connection, for the given reason.
    Leave(String),
    /// Close the connection at the master's request, for the given reason, and do not dial that
    /// master again for the given time.
    Bye(String, Duration),
    /// Move to another master, and keep this connection until the move is complete.
    Move(RequestedMove),
}

/// A master's request that this minion move its primary session to another master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RequestedMove {
    /// The master to move to, or `None` to let the minion choose.
    pub(super) to: Option<MasterId>,
    /// The reason for the move.
    pub(super) reason: MoveReason,
    /// The time by which the move must be complete.
    pub(super) deadline: Duration,
}

impl AgentCore {
    /// Returns the `Attach` message that opens a session with a master.
    pub(super) fn attach_message(&self, role: SessionRole) -> ToMaster {
        ToMaster::Attach(Attach {
            version: env!("CARGO_PKG_VERSION").into(),
            incarnation: self.incarnation,
            master_list: self
                .rules
                .trust
                .master_list()
                .map(|master_list| (master_list.generation, master_list.version)),
            facts_digest: self.facts.reported_digest(),
            credit: true,
            role,
            level: LEVEL,
            ping_interval_ms: Some(cast::millis(self.config.ping_interval)),
            agent: self.report.bounded(),
            token_proof: (self.config.startup.enrolment_token.as_ref())
                .map(|token| token.prove(&self.config.id, &self.identity.public_key())),
        })
    }

    /// Sets up a new session with a master whose certificate has been verified.
    ///
    /// Unless the master is in a master list that is proven to be the newest, gives it a deadline
    /// to prove that. The minion does not obey the master until then.
    pub(super) fn handle_new_session(&mut self, connection: &mut Connection, now: Duration) {
        connection.reported = self.report.clone();
        connection.transport = self.io.transport.status(&connection.address);
        self.candidates.handle_answer(&connection.address, connection.certificate.master);
        let listing = self.rules.trust.listing_of(&connection.certificate);
        if listing == MasterListing::Absent {
            self.refusals.count("master_not_in_master_list", now);
        }
        if listing != MasterListing::Listed || !self.has_newest_master_list(now) {
            let time =
                if listing == MasterListing::Absent { UNLISTED_ADMIT_TIME } else { ADMIT_TIME };
            connection.admit_by = Some(now + time);
        }
    }

    /// Returns a request for proof of the newest master list, if one is due. A session that has
    /// just begun (`is_new_session`) repeats an unanswered request without waiting.
    pub(super) fn freshness_request(
        &mut self,
        is_new_session: bool,
        now: Duration,
    ) -> Option<ToMaster> {
        let entropy = self.io.entropy.as_ref();
        let nonce = self.freshness.next_request(is_new_session, now, || draw(entropy))?;
        Some(ToMaster::AskNewest { nonce })
    }

    /// Returns whether the minion's master list is proven to be the newest one.
    pub(super) fn has_newest_master_list(&self, now: Duration) -> bool {
        let held = self
            .rules
            .trust
            .master_list()
            .map(|master_list| (master_list.generation, master_list.version));
        held.is_some_and(|held| self.freshness.is_newest(held, now))
    }

    /// Returns the reason for leaving a master that did not prove in time that it is in the newest
    /// master list.
    pub(super) fn not_admitted_reason(&self, connection: &Connection) -> String {
        match self.rules.trust.listing_of(&connection.certificate) {
            MasterListing::Absent => {
                "the master is not in this minion's master list and did not send a newer list"
                    .into()
            }
            MasterListing::FirstContact => "the master did not send the master list in time".into(),
            MasterListing::Listed => {
                "the master did not prove that a majority of masters confirms its master list as \
                 the newest"
                    .into()
            }
        }
    }

    /// Handles one message from a master's session, and returns what to do with the connection.
    pub(super) fn handle_message(
        &mut self,
        connection: &mut Connection,
        message: ToMinion,
        now: Duration,
    ) -> ConnectionAction {
        connection.vitals.handle_session_message(now);
        match message {
            // These messages are handled even if the master is not trusted yet.
            ToMinion::MasterList(signed) => self.handle_master_list(connection, &signed, now),
            // The master offers proof that its master list is the newest.
            ToMinion::Newest(proof) => match self.freshness.handle_proof(&connection.ca, &proof) {
                Ok(()) => self.admit(connection, now),
                Err(error) => {
                    self.refusals.count("newest_master_list_unproven", now);
                    ConnectionAction::Leave(error.to_string())
                }
            },
            ToMinion::Pong { sequence, quorum } => {
                self.calls.relayed.handle_quorum(quorum, now);
                if let Some(round_trip) = connection.vitals.handle_pong(sequence, quorum, now) {
                    self.candidates.handle_round_trip(
                        connection.certificate.master,
                        round_trip,
                        now,
                    );
                }
                ConnectionAction::Stay
            }

            // The master is still receiving a long message from this minion.
            ToMinion::Receiving => ConnectionAction::Stay,
            // Another agent process is using this minion's key.
            ToMinion::OtherAgent { number } => {
                self.report.record_other_agent(number);
                ConnectionAction::Stay
            }
            ToMinion::Bye { reason, retry_after_ms } => {
                ConnectionAction::Bye(reason, Duration::from_millis(retry_after_ms))
            }

            // All other messages wait until the master has proven that it is in the newest master
            // list. `admit_by` is the deadline for that proof, and is cleared once it has arrived.
            other if connection.admit_by.is_some() => {
                if connection.hold(other) {
                    ConnectionAction::Stay
                } else {
                    ConnectionAction::Leave(
                        "the master sent too many messages before proving that it is in the \
                         newest master list"
                            .into(),
                    )
                }
            }
            ToMinion::KeyStatus(key_status) => {
                connection
                    .vitals
                    .handle_key_status(matches!(key_status, KeyStatus::Accepted { .. }), now);

                // An enrolment token or autosign grain may get a pending key accepted.
                if key_status == KeyStatus::Pending
                    && let Some(enrolment) = self.enrolment_message()
                {
                    connection.send(enrolment);
                }
                if !matches!(key_status, KeyStatus::Accepted { .. }) {
                    self.facts.labels.clear();
                }
                self.handle_key_status(key_status)
            }

            // A grant gives access to a master's fan-out, its channel for broadcasts. A master may
            // only grant its own.
            ToMinion::Grant(grant) if grant.key.master != connection.certificate.master => {
                self.refusals.count("grant_of_other_master", now);
                ConnectionAction::Leave(format!(
                    "the master sent the broadcast key of a different master, {}",
                    grant.key.master
                ))
            }
            ToMinion::Grant(grant) => {
                connection.vitals.handle_grant(now);
                connection.subscribe(grant, &self.config.publish_port, &self.io);
                ConnectionAction::Stay
            }
            ToMinion::Labels(labels) => {
                self.facts.labels = labels;
                ConnectionAction::Stay
            }
            ToMinion::Rekey(key) => {
                connection.rekey(key);
                ConnectionAction::Stay
            }

            // The master offers a job.
            ToMinion::Offer(offer) => self.handle_offer(offer, now),
            // The master permits the minion to send this many bytes of job returns.
            ToMinion::Credit { bytes } => {
                self.handle_credit(bytes);
                ConnectionAction::Stay
            }
            ToMinion::ReadOutput(request) => {
                // If the queue is full, the next ping finds that and leaves this master.
                connection.send(ToMaster::Output(self.executor.read_output(request)));
                ConnectionAction::Stay
            }
            ToMinion::Reply { sequence, result, .. } => {
                self.handle_reply(sequence, result, now);
                ConnectionAction::Stay
            }

            // The master asks the minion to switch to another master.
            ToMinion::Move { to, reason, within_ms } => {
                let within = Duration::from_millis(within_ms).min(MOVE_WITHIN_MAX);
                ConnectionAction::Move(RequestedMove { to, reason, deadline: now + within })
            }
            // `Promote` tells a standby session to become the primary one, and is handled there.
            ToMinion::Promote { .. } => ConnectionAction::Stay,
            // The master sent this keepalive before it learned that the minion has reached the
            // fan-out.
            ToMinion::Keepalive(_) => ConnectionAction::Stay,
            ToMinion::Probed(_) => ConnectionAction::Leave(
                "protocol error: the master answered a probe that was not sent".into(),
            ),
        }
    }

    /// Verifies a master list that a master has sent, and stores it if it is newer than the
    /// minion's. Then checks whether that master can be trusted now.
    pub(super) fn handle_master_list(
        &mut self,
        connection: &mut Connection,
        signed: &Signed<MasterList>,
        now: Duration,
    ) -> ConnectionAction {
        let generation = self.rules.trust.generation();
        match self.rules.trust.handle_master_list(connection.ca, signed) {
            Err(error) => {
                self.refusals.count(reason_of_master_list(&error), now);
                return ConnectionAction::Leave(format!(
                    "the master sent an invalid master list: {error}"
                ));
            }
            Ok(None) => {
                // The list is valid but not newer. Count it as refused only if it is older, not if
                // it is the same list again.
                let both_lists =
                    self.rules.trust.master_list().zip(signed.verify(&connection.ca).ok());
                if both_lists.is_some_and(|(ours, theirs)| ours.replaces(&theirs)) {
                    self.refusals.count("master_list_older", now);
                }
            }
            Ok(Some(newer)) => {
                if let Err(error) = self.dir.store_master_list(&newer) {
                    tracing::error!(%error, "cannot save the master list, so the minion will use \
                                             an older list after a restart; check that the data \
                                             directory is writable");
                }
                if self.rules.trust.generation() != generation {
                    self.facts.handle_generation();
                }

                let masters = self.rules.trust.masters();
                self.candidates.handle_master_list(masters);
            }
        }

        self.admit(connection, now)
    }

    /// Starts trusting the master if it is in the master list and that list is proven to be the
    /// newest. Then handles the master's messages that were held back.
    ///
    /// Returns `Leave` if the master is not in the list.
    fn admit(&mut self, connection: &mut Connection, now: Duration) -> ConnectionAction {
        match self.rules.trust.listing_of(&connection.certificate) {
            MasterListing::Absent => {
                ConnectionAction::Leave("the master is not in the cluster's master list".into())
            }
            MasterListing::FirstContact => ConnectionAction::Stay,
            MasterListing::Listed if !self.has_newest_master_list(now) => ConnectionAction::Stay,
            MasterListing::Listed => {
                for message in connection.admit() {
                    match self.handle_message(connection, message, now) {
                        ConnectionAction::Stay => {}
                        action @ (ConnectionAction::Leave(_)
                        | ConnectionAction::Bye(..)
                        | ConnectionAction::Move(_)) => return action,
                    }
                }
                ConnectionAction::Stay
            }
        }
    }

    /// Accepts, refuses or ignores a job offer. The offer's remaining time is first reduced by the
    /// time that it may have spent in a buffer while the agent was stalled.
    fn handle_offer(&mut self, mut offer: Offer, now: Duration) -> ConnectionAction {
        offer.remaining_ms = offer.remaining_ms.saturating_sub(self.stall.age_ms(now));
        let capacity = self.check_capacity();
        let actions = self.rules.handle_offer(&offer, &capacity);

        // A job was kept for this minion if it is older than the session, or than a normal delivery
        // takes, as after the host was suspended.
        let live_age_max = now.saturating_sub(self.connected_at).min(DELIVERY_TIME_MAX);
        for action in &actions {
            if let crate::job_rules::Action::Start(job) = action
                && Duration::from_millis(job.ttl_ms.saturating_sub(offer.remaining_ms))
                    > live_age_max
            {
                self.kept_job = Some(job.jid);
            }
        }

        self.perform(actions);
        ConnectionAction::Stay
    }

    /// Records the status of the minion's key that a master has reported, and logs it if it has
    /// changed.
    fn handle_key_status(&mut self, key_status: KeyStatus) -> ConnectionAction {
        let previous = self.key_status.replace(key_status);
        let fingerprint = self.identity.public_key().fingerprint();
        let id = &self.config.id;

        // Only an accepted key has an ordinal, the number by which jobs address this minion.
        let ordinal = match key_status {
            KeyStatus::Accepted { ordinal } => Some(ordinal),
            KeyStatus::Pending
            | KeyStatus::Rejected
            | KeyStatus::Denied
            | KeyStatus::Cloned
            | KeyStatus::Deleted => None,
        };

        self.rules.handle_ordinal(ordinal);
        if previous == Some(key_status) {
            return ConnectionAction::Stay;
        }

        match key_status {
            KeyStatus::Accepted { ordinal } => {
                tracing::info!(%ordinal, "the key of {id} is accepted; the minion can run jobs");
                self.resume_revocation(ordinal);
            }
            KeyStatus::Pending => tracing::warn!(
                %fingerprint,
                "the key of {id} is pending; compare the fingerprint with `saltern key show \
                 {id}`, then run `saltern key accept {id}`"
            ),
            KeyStatus::Rejected => {
                tracing::error!(%fingerprint, "the key of {id} is rejected, so this minion gets no \
                                               jobs; if that is a mistake, run `saltern key accept \
                                               --include-decided {id}`")
            }
            KeyStatus::Denied => {
                tracing::error!(
                    %fingerprint,
                    "the id {id} belongs to another key, so this minion's key is denied; set a \
                     different `id`, or run `saltern key delete {id}` if this host replaces the \
                     old one"
                );
            }
            KeyStatus::Cloned => {
                tracing::error!(
                    %fingerprint,
                    "another machine uses the same key as {id}, probably because it was cloned; \
                     {}",
                    remedy_for_clone(id)
                );
            }
            KeyStatus::Deleted => {
                tracing::warn!(%fingerprint, "the key of {id} was deleted; enrolling again")
            }
        }

        ConnectionAction::Stay
    }

    /// Handles an authenticated broadcast from the master, which is a job offer or a keepalive.
    pub(super) fn handle_broadcast(
        &mut self,
        connection: &mut Connection,
        broadcast: Broadcast,
        now: Duration,
    ) -> ConnectionAction {
        match broadcast {
            Broadcast::Job(offer) => {
                connection.vitals.handle_fanout_activity(now);
                self.handle_offer(offer, now)
            }
            Broadcast::Keepalive(keepalive) => self.handle_keepalive(connection, &keepalive, now),
        }
    }

    /// Handles a keepalive, which shows that the master is alive and carries the cluster's time.
    /// Returns `Leave` if the keepalive is from another cluster or an older cluster generation.
    fn handle_keepalive(
        &mut self,
        connection: &mut Connection,
        keepalive: &Keepalive,
        now: Duration,
    ) -> ConnectionAction {
        if keepalive.cluster != connection.certificate.cluster {
            self.refusals.count("keepalive_of_other_cluster", now);
            return ConnectionAction::Leave(format!(
                "the master sent a keepalive that belongs to a different cluster, {}",
                keepalive.cluster
            ));
        }

        let generation = self.rules.trust.generation();
        if keepalive.master_list.0 < generation {
            self.refusals.count("keepalive_of_old_generation", now);
            return ConnectionAction::Leave(format!(
                "the master predates a restore or recovery of the cluster (it has generation {}, \
                 the current one is {generation})",
                keepalive.master_list.0
            ));
        }

        let is_unrestricted = matches!(
            self.key_status,
            Some(KeyStatus::Accepted { ordinal }) if keepalive.unrestricted.contains(ordinal)
        );
        self.calls.relayed.handle_keepalive(is_unrestricted && keepalive.quorum, now);
        self.calls.relayed.handle_quorum(keepalive.quorum, now);

        connection.vitals.handle_keepalive(keepalive, now);
        if let Some(KeyStatus::Accepted { ordinal }) = self.key_status
            && keepalive.overdue.contains(&ordinal)
        {
            connection.vitals.handle_job_overdue(now);
        }

        if let Some(sampling) = &mut self.sampling {
            sampling.handle_keepalive();
        }
        let actions = self.rules.handle_time(keepalive.time);
        self.perform(actions);
        self.check_schedule_clock(keepalive.time);
        ConnectionAction::Stay
    }
}
