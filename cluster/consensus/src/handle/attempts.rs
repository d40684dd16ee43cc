//! The retry loop that sends one proposal to the current leader until it commits or its deadline
//! passes.
//!
//! A proposal that never reached a log fails with a definite error, such as
//! [`ProposeError::NoQuorum`] or [`ProposeError::Busy`]. One that may be in a log fails with
//! [`ProposeError::Unknown`]. No attempt begins after the deadline.

use super::{Consensus, LEADER_POLL, Lane, ProposeError};
use crate::admission::rejections::{Queue, Reason};
use crate::mesh::MeshError;
use crate::mesh::message::{Channel, ProposeRefusal, Proposed, Request, Response};
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_store::command::Proposal;
use saltern_wire::MasterId;
use saltern_wire::cast;
use saltern_wire::opaque::Opaque;
use std::time::Duration;

/// The parameters of the retry loop for one proposal.
pub(super) struct ProposalAttempts<'a> {
    pub(super) consensus: &'a Consensus,
    pub(super) lane: Lane,
    /// The time at which to give up, by this master's monotonic clock.
    pub(super) deadline: Duration,
}

impl ProposalAttempts<'_> {
    /// Sends `proposal` to the current leader, retrying across elections until it commits.
    ///
    /// Fails when the deadline passes, the quorum is lost, the leader is busy or stays out of disk
    /// space, or this master stops. The error is `Unknown` if any attempt may have reached a log.
    pub(super) async fn run(&self, proposal: Proposal) -> Result<Proposed, ProposeError> {
        // Whether an earlier attempt may have reached a leader's log.
        let mut maybe_in_log = false;

        // A leader that is short of disk space transfers leadership, which takes about as long as
        // an election. Until then, a refusal for lack of space is retried.
        let space_retry_deadline =
            self.consensus.0.clock.monotonic() + self.consensus.quorum_grace_period();

        loop {
            let inner = &self.consensus.0;
            let leadership = inner.group.leading();
            if leadership.is_stopped {
                return Err(if maybe_in_log {
                    ProposeError::Unknown
                } else {
                    ProposeError::Stopped
                });
            }

            let remaining = self.deadline.saturating_sub(inner.clock.monotonic());
            if remaining.is_zero() {
                return Err(self.timeout_error(maybe_in_log, leadership.leader.is_some()));
            }

            // Make one attempt, either locally or by forwarding to the leader.
            let attempt_result = match leadership.leader {
                Some(_) if leadership.is_self => {
                    self.consensus.propose_as_leader(proposal.clone(), self.lane, remaining).await
                }
                // Box the large forwarding future, so that it does not inflate the leader's own
                // proposals too.
                Some(leader) => Box::pin(self.forward(leader, &proposal, remaining)).await,
                None => Err(ProposeRefusal::NotLeader(None)),
            };

            match attempt_result {
                Ok(proposed) => return Ok(proposed),
                Err(ProposeRefusal::Unreadable(error)) => return Err(error.into()),
                Err(ProposeRefusal::Busy) if maybe_in_log => return Err(ProposeError::Unknown),
                Err(ProposeRefusal::Busy) => return Err(ProposeError::Busy),
                Err(ProposeRefusal::NoRoom(disk))
                    if inner.clock.monotonic() >= space_retry_deadline =>
                {
                    return Err(if maybe_in_log {
                        ProposeError::Unknown
                    } else {
                        ProposeError::NoDiskSpace(disk)
                    });
                }

                // The leader is out of disk space. Give it time to transfer leadership.
                Err(ProposeRefusal::NoRoom(_)) => tokio::time::sleep(LEADER_POLL * 5).await,
                Err(ProposeRefusal::Unknown) => maybe_in_log = true,
                Err(ProposeRefusal::NoQuorum | ProposeRefusal::NotLeader(_)) => {}
            }

            // Wait for a change of leader and retry, unless the quorum has been gone for too long.
            if self.consensus.is_quorum_lost() {
                inner.rejections.count_rejection(Reason::NoQuorum);
                return Err(if maybe_in_log {
                    ProposeError::Unknown
                } else {
                    ProposeError::NoQuorum
                });
            }

            inner.group.changed(LEADER_POLL.min(remaining)).await;
        }
    }

    /// Returns the error for a proposal whose deadline has passed. If the proposal cannot be in any
    /// log, it is also counted as expired.
    fn timeout_error(&self, maybe_in_log: bool, has_leader: bool) -> ProposeError {
        if maybe_in_log {
            return ProposeError::Unknown;
        }
        self.consensus.0.rejections.count_expired(Queue::Lane);
        if has_leader { ProposeError::Busy } else { ProposeError::NoQuorum }
    }

    /// Sends `proposal` to `leader` once and returns the outcome.
    ///
    /// Fails with `NotLeader` if the leader certainly did not process the proposal, so that the
    /// caller retries. Fails with `Unknown` if it may have. The leader's own refusals are passed
    /// on.
    async fn forward(
        &self,
        leader: MasterId,
        proposal: &Proposal,
        remaining: Duration,
    ) -> Result<Proposed, ProposeRefusal> {
        let inner = &self.consensus.0;

        // Proposals travel in one of two lanes: control commands, or bulk data such as job returns.
        let bulk = self.lane == Lane::Bulk;

        // Only a limited number of bulk proposals may be on their way to the leader at a time.
        let _permit = match bulk {
            true => match tokio::time::timeout(remaining, inner.lanes.forwarded.acquire()).await {
                Ok(permit) => Some(permit.map_err(|_| ProposeRefusal::Busy)?),
                // Nothing was sent. The caller's loop will see that the deadline has passed.
                Err(_) => return Err(ProposeRefusal::NotLeader(None)),
            },
            false => None,
        };

        let remaining = self.deadline.saturating_sub(inner.clock.monotonic());

        // Limit one attempt to much less than the total time, so that there is time to retry if the
        // leader is frozen.
        let timeout = remaining.min(self.consensus.quorum_grace_period());
        let request = Request::Propose {
            proposal: Opaque::new(proposal),
            bulk,
            deadline_ms: cast::millis(timeout),
        };

        let channel = if bulk { Channel::Bulk } else { Channel::Work };
        match inner.mesh.call(leader, channel, &request, timeout).await {
            Ok(Response::Proposed(outcome)) => outcome,
            // The leader dropped it unprocessed.
            Ok(Response::Failed(cause)) => {
                tracing::debug!(%leader, cause, "the leader did not accept a forwarded write; \
                                                 retrying");
                Err(ProposeRefusal::NotLeader(None))
            }
            Ok(other) => {
                tracing::warn!(
                    %leader,
                    ?other,
                    "the leader sent an unexpected response to a write, so its outcome is \
                     unknown; check that all masters run the same version"
                );
                Err(ProposeRefusal::Unknown)
            }
            Err(MeshError::Unanswered { .. }) => Err(ProposeRefusal::Unknown),
            Err(MeshError::UnknownMaster(_) | MeshError::Unreachable { .. }) => {
                Err(ProposeRefusal::NotLeader(None))
            }
        }
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        let (code, message) = match error {
            ProposeError::NoDiskSpace(disk) => {
                return Self::new(
                    ApiErrorCode::Busy,
                    format!("write refused: {disk}; nothing was written"),
                );
            }
            ProposeError::OverQuota(over) => {
                let message = format!("{over}, so nothing was written; {}", over.remedy());
                return Self::new(ApiErrorCode::Busy, message);
            }
            ProposeError::Unreadable(error) => {
                return Self::new(ApiErrorCode::Invalid, error.to_string());
            }
            ProposeError::NoQuorum => (
                ApiErrorCode::NoQuorum,
                "no quorum: this master cannot reach a majority of the voters; nothing was \
                 written, so check `saltern cluster status` and try again",
            ),
            ProposeError::Unknown => (
                ApiErrorCode::Unknown,
                "the outcome is unknown: the write may or may not have been committed; repeat it \
                 with the same request id (--request-id), which never applies it twice",
            ),
            ProposeError::Busy => (
                ApiErrorCode::Busy,
                "this master has too many writes waiting; nothing was written, so try again \
                 shortly",
            ),
            ProposeError::Stopped => (
                ApiErrorCode::NoQuorum,
                "this master is stopping; nothing was written, so try another master",
            ),
        };

        Self::new(code, message)
    }
}
