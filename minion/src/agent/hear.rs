//! Handles the messages that a master sends.

use super::connection::Connection;
use super::core::Core;
use crate::refusals::reason_of_master_list;
use crate::trust::Place;
use saltern_wire::MasterId;
use saltern_wire::crypto::Signed;
use saltern_wire::fanout::{Broadcast, Keepalive, Offer};
use saltern_wire::io::draw;
use saltern_wire::key::remedy_for_clone;
use saltern_wire::level::LEVEL;
use saltern_wire::master::MasterList;
use saltern_wire::session::{Attach, KeyStatus, MoveReason, SessionRole, ToMaster, ToMinion};
use std::time::Duration;

/// How long a proven master has to show that it is in the newest master list.
const ADMIT_WITHIN: Duration = Duration::from_secs(5);

/// Longest time that is spent on one wish to move.
const MOVE_WITHIN_MAX: Duration = Duration::from_secs(60);

/// What is to become of the connection.
pub(super) enum Fate {
    /// It goes on.
    Stay,
    /// It ends, for this reason.
    Leave(String),
    /// It ends because the master asked for it, which is to be left alone for so long.
    Bye(String, Duration),
    /// It goes on until the minion works through another master.
    Move(Wish),
}

/// A master's wish that this minion works through another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Wish {
    /// Through which; whichever is best if none is named.
    pub(super) to: Option<MasterId>,
    /// Why.
    pub(super) reason: MoveReason,
    /// Until when it may take.
    pub(super) by: Duration,
}

impl Core {
    /// The first message of a session.
    pub(super) fn attach(&self, role: SessionRole) -> ToMaster {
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
            agent: self.report.clone(),
        })
    }

    /// A session stands with a master whose certificate was checked: may it be obeyed?
    pub(super) fn handle_session(&mut self, connection: &mut Connection, now: Duration) {
        connection.reported = self.report.clone();
        self.candidates.handle_answer(&connection.address, connection.certificate.master);
        let place = self.rules.trust.place(&connection.certificate);
        if place == Place::Absent {
            self.refusals.count("master_not_in_master_list", now);
        }
        if place != Place::Listed || !self.holds_newest(now) {
            connection.admit_by = Some(now + ADMIT_WITHIN);
        }
    }

    /// Asks which master list is the newest, if that is not known; `begins`: the session has just
    /// come to be.
    pub(super) fn ask_newest(&mut self, begins: bool, now: Duration) -> Option<ToMaster> {
        let entropy = self.io.entropy.as_ref();
        let nonce = self.freshness.question(begins, now, || draw(entropy))?;
        Some(ToMaster::AskNewest { nonce })
    }

    /// Whether the master list that this minion holds is known to be the newest.
    pub(super) fn holds_newest(&self, now: Duration) -> bool {
        let held = self
            .rules
            .trust
            .master_list()
            .map(|master_list| (master_list.generation, master_list.version));
        held.is_some_and(|held| self.freshness.is_newest(held, now))
    }

    /// Why a master is left that was not admitted in time.
    pub(super) fn not_admitted(&self, connection: &Connection) -> String {
        match self.rules.trust.place(&connection.certificate) {
            Place::Absent => "it is not in the master list and brought no newer one".into(),
            Place::FirstContact => "it brought no master list".into(),
            Place::Listed => {
                "it brought no proof from a majority that its master list is the newest".into()
            }
        }
    }

    /// Takes in a message of the session.
    pub(super) fn handle_message(
        &mut self,
        connection: &mut Connection,
        message: ToMinion,
        now: Duration,
    ) -> Fate {
        connection.vitals.handle_heard(now);
        match message {
            ToMinion::MasterList(signed) => self.handle_master_list(connection, &signed, now),
            ToMinion::Newest(proof) => match self.freshness.handle_proof(&connection.ca, &proof) {
                Ok(()) => self.admit(connection, now),
                Err(error) => {
                    self.refusals.count("newest_master_list_unproven", now);
                    Fate::Leave(error.to_string())
                }
            },
            ToMinion::Pong { sequence, quorum } => {
                if let Some(round_trip) = connection.vitals.handle_pong(sequence, quorum, now) {
                    self.candidates.handle_round_trip(
                        connection.certificate.master,
                        round_trip,
                        now,
                    );
                }
                Fate::Stay
            }
            ToMinion::Receiving => Fate::Stay,
            ToMinion::OtherAgent { number } => {
                self.report.note_other(number);
                Fate::Stay
            }
            ToMinion::Bye { reason, retry_after_ms } => {
                Fate::Bye(reason, Duration::from_millis(retry_after_ms))
            }
            other if connection.admit_by.is_some() => {
                if connection.hold(other) {
                    Fate::Stay
                } else {
                    Fate::Leave(
                        "it sent too many messages before proving that it is in the newest master \
                         list"
                            .into(),
                    )
                }
            }
            ToMinion::KeyStatus(standing) => {
                connection
                    .vitals
                    .handle_key_status(matches!(standing, KeyStatus::Accepted { .. }), now);
                if standing == KeyStatus::Pending
                    && let Some(enrolment) = self.enrolment()
                {
                    connection.send(enrolment);
                }
                if !matches!(standing, KeyStatus::Accepted { .. }) {
                    self.facts.labels.clear();
                }
                self.handle_key_status(standing)
            }
            ToMinion::Grant(grant) if grant.key.master != connection.certificate.master => {
                self.refusals.count("grant_of_other_master", now);
                Fate::Leave(format!("it grants the fan-out of master {}", grant.key.master))
            }
            ToMinion::Grant(grant) => {
                self.handle_grant();
                connection.subscribe(grant, &self.config.publish_port, &self.io);
                Fate::Stay
            }
            ToMinion::Labels(labels) => {
                self.facts.labels = labels;
                Fate::Stay
            }
            ToMinion::Rekey(key) => {
                connection.rekey(key);
                Fate::Stay
            }
            ToMinion::Offer(offer) => self.handle_offer(offer, now),
            ToMinion::Credit { bytes } => {
                self.handle_credit(bytes);
                Fate::Stay
            }
            ToMinion::Reply { sequence, result, .. } => {
                self.handle_reply(sequence, result, now);
                Fate::Stay
            }
            ToMinion::Move { to, reason, within_ms } => {
                let within = Duration::from_millis(within_ms).min(MOVE_WITHIN_MAX);
                Fate::Move(Wish { to, reason, by: now + within })
            }
            // Said on the session that waits, about the one that is worked through.
            ToMinion::Promote { .. } => Fate::Stay,
            // The master sent it before it heard that this minion has reached the fan-out.
            ToMinion::Keepalive(_) => Fate::Stay,
        }
    }

    pub(super) fn handle_master_list(
        &mut self,
        connection: &mut Connection,
        signed: &Signed<MasterList>,
        now: Duration,
    ) -> Fate {
        let generation = self.rules.trust.generation();
        match self.rules.trust.handle_master_list(connection.ca, signed) {
            Err(error) => {
                self.refusals.count(reason_of_master_list(&error), now);
                return Fate::Leave(format!("its master list is refused: {error}"));
            }
            Ok(None) => {
                // It was verified just now; the same one again is none that was refused.
                let same = self.rules.trust.master_list().zip(signed.verify(&connection.ca).ok());
                if same.is_some_and(|(ours, theirs)| ours.replaces(&theirs)) {
                    self.refusals.count("master_list_older", now);
                }
            }
            Ok(Some(kept)) => {
                if let Err(error) = self.dir.keep_master_list(&kept) {
                    tracing::error!(%error, "the master list could not be saved");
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

    /// Obeys the master from now on if it is in the master list and that is the newest one,
    /// beginning with what it has said.
    fn admit(&mut self, connection: &mut Connection, now: Duration) -> Fate {
        match self.rules.trust.place(&connection.certificate) {
            Place::Absent => Fate::Leave("it is not in the master list".into()),
            Place::FirstContact => Fate::Stay,
            Place::Listed if !self.holds_newest(now) => Fate::Stay,
            Place::Listed => {
                for message in connection.admit() {
                    match self.handle_message(connection, message, now) {
                        Fate::Stay => {}
                        fate @ (Fate::Leave(_) | Fate::Bye(..) | Fate::Move(_)) => return fate,
                    }
                }
                Fate::Stay
            }
        }
    }

    /// A job, with the time that is left to take it when it was sent.
    fn handle_offer(&mut self, mut offer: Offer, now: Duration) -> Fate {
        offer.remaining_ms = offer.remaining_ms.saturating_sub(self.standstill.age_ms(now));
        let room = self.room();
        let actions = self.rules.handle_offer(&offer, &room);
        self.perform(actions);
        Fate::Stay
    }

    fn handle_key_status(&mut self, standing: KeyStatus) -> Fate {
        let before = self.standing.replace(standing);
        let fingerprint = self.identity.public_key().fingerprint();
        let id = &self.config.id;

        let ordinal = match standing {
            KeyStatus::Accepted { ordinal } => Some(ordinal),
            KeyStatus::Pending
            | KeyStatus::Rejected
            | KeyStatus::Denied
            | KeyStatus::Cloned
            | KeyStatus::Deleted => None,
        };

        self.rules.handle_ordinal(ordinal);
        if before == Some(standing) {
            return Fate::Stay;
        }

        match standing {
            KeyStatus::Accepted { ordinal } => {
                tracing::info!(%ordinal, "the key of {id} is accepted")
            }
            KeyStatus::Pending => tracing::warn!(
                %fingerprint,
                "the key of {id} is pending; compare the fingerprint and accept it with: saltern key accept {id}"
            ),
            KeyStatus::Rejected => tracing::error!(%fingerprint, "the key of {id} is rejected"),
            KeyStatus::Denied => {
                tracing::error!(%fingerprint, "the id {id} belongs to another key; delete that one or choose another id");
            }
            KeyStatus::Cloned => {
                tracing::error!(%fingerprint, "another machine has the key of {id}; {}", remedy_for_clone(id));
            }
            KeyStatus::Deleted => {
                tracing::warn!(%fingerprint, "the key of {id} was deleted; enrolling again")
            }
        }

        Fate::Stay
    }

    /// Takes in a genuine frame of the fan-out.
    pub(super) fn handle_broadcast(
        &mut self,
        connection: &mut Connection,
        broadcast: Broadcast,
        now: Duration,
    ) -> Fate {
        match broadcast {
            Broadcast::Job(offer) => {
                connection.vitals.handle_fanout_heard(now);
                self.handle_offer(offer, now)
            }
            Broadcast::Keepalive(keepalive) => self.handle_keepalive(connection, &keepalive, now),
        }
    }

    fn handle_keepalive(
        &mut self,
        connection: &mut Connection,
        keepalive: &Keepalive,
        now: Duration,
    ) -> Fate {
        if keepalive.cluster != connection.certificate.cluster {
            self.refusals.count("keepalive_of_other_cluster", now);
            return Fate::Leave(format!("its keepalive is of cluster {}", keepalive.cluster));
        }

        let generation = self.rules.trust.generation();
        if keepalive.master_list.0 < generation {
            self.refusals.count("keepalive_of_old_generation", now);
            return Fate::Leave(format!(
                "it is of generation {}, which generation {generation} fenced",
                keepalive.master_list.0
            ));
        }

        connection.vitals.handle_keepalive(keepalive, now);
        let actions = self.rules.handle_time(keepalive.time);
        self.perform(actions);
        Fate::Stay
    }
}
