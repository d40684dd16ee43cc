//! The server side of the mesh. It routes each request from another master to the module that
//! handles it.

use saltern_consensus::admission::rejections::{Queue, Reason};
use saltern_consensus::ca::{sharing, signing};
use saltern_consensus::feature_level;
use saltern_consensus::handle::{Consensus, Lane, RefusedJoiner};
use saltern_consensus::mesh::message::{Granted, ProposeRefusal, Proposed, Request, Response};
use saltern_consensus::mesh::server::{MeshService, PeerRejection};
use saltern_consensus::pki::Credentials;
use saltern_consensus::pki::keyring::SecretBytes;
use saltern_consensus::raft::service::RaftService;
use saltern_delivery::presence::Presence;
use saltern_delivery::sessions::Sessions;
use saltern_fileserver::Files;
use saltern_gateway::Gateway;
use saltern_members::bootstrap::grant;
use saltern_members::membership::{change, secrets, wiped};
use saltern_model::access::{Actor, Role};
use saltern_model::refusal::MasterRefusal;
use saltern_model::settings::ConfiguredSettings;
use saltern_render::Pillars;
use saltern_statistics::Statistics;
use saltern_statistics::remote_write::Progress;
use saltern_store::command::{Command, CommandError, FilesCommand, MasterCommand, SecretCommand};
use saltern_system::lock::RwLock;
use saltern_wire::MasterId;
use saltern_wire::io::Link;
use saltern_wire::master::MasterState;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The handler for all requests from other masters. It starts with Raft alone. The other parts are
/// added later, because they depend on the running mesh.
pub struct MasterService {
    raft: Arc<RaftService>,
    /// The masters in the newest master list. Only they and the members of the Raft group may send
    /// requests.
    admitted: RwLock<BTreeSet<MasterId>>,
    handlers: OnceLock<RequestHandlers>,
    /// The minion sessions of this master. They are set once it accepts minions.
    sessions: OnceLock<Sessions>,
    /// The gateway for stock minions. It is set once it has started, if this master has one.
    gateway: OnceLock<Gateway>,
    /// The statistics of hosts. They are set once their database has been opened.
    statistics: OnceLock<Statistics>,
    /// The progress of remote write, which responses to probes report.
    remote_write: Progress,
    /// The cluster settings that this master's configuration sets.
    configured: ConfiguredSettings,
}

/// The parts of a master that start after the mesh and handle all requests other than Raft's.
struct RequestHandlers {
    consensus: Consensus,
    files: Files,
    pillar: Pillars,
    presence: Presence,
    credentials: Arc<Credentials>,
}

impl MasterService {
    /// Creates a service that handles only Raft requests until [`MasterService::set_handlers`] is
    /// called.
    pub fn new(raft: Arc<RaftService>, configured: ConfiguredSettings) -> Self {
        Self {
            raft,
            admitted: RwLock::default(),
            handlers: OnceLock::new(),
            sessions: OnceLock::new(),
            gateway: OnceLock::new(),
            statistics: OnceLock::new(),
            remote_write: Progress::default(),
            configured,
        }
    }

    /// Supplies the parts that handle requests other than Raft's. The service handles those
    /// requests from now on.
    pub fn set_handlers(
        &self,
        consensus: Consensus,
        files: Files,
        pillar: Pillars,
        presence: Presence,
        credentials: Arc<Credentials>,
    ) {
        // A second call can be ignored, because each process has only one set of these parts.
        let _ =
            self.handlers.set(RequestHandlers { consensus, files, pillar, presence, credentials });
    }

    /// Supplies the minion sessions, so that the service can handle requests that concern attached
    /// minions.
    pub fn set_sessions(&self, sessions: Sessions) {
        // A second call can be ignored, because each process has only one set of sessions.
        let _ = self.sessions.set(sessions);
    }

    /// Supplies the gateway, so that other masters can read its status and pass answers on to it.
    pub fn set_gateway(&self, gateway: Gateway) {
        // A second call can be ignored, because each process has only one gateway.
        let _ = self.gateway.set(gateway);
    }

    /// Returns the handle in which remote write records its progress for the other masters.
    pub fn remote_write(&self) -> Progress {
        self.remote_write.clone()
    }

    /// Supplies the statistics of hosts, so that other masters can read them.
    pub fn set_statistics(&self, statistics: Statistics) {
        // A second call can be ignored, because each process has only one store of statistics.
        let _ = self.statistics.set(statistics);
    }

    /// Replaces the set of admitted masters with those of a new master list. From now on, a peer is
    /// refused unless it is in `masters` or in the Raft group.
    pub fn admit(&self, masters: BTreeSet<MasterId>) {
        *self.admitted.write() = masters;
    }
}

/// Converts a handler's result into a response: a success with `to_response`, and an error into
/// `Response::Failed`.
fn or_failed<T>(
    result: Result<T, impl ToString>,
    to_response: impl FnOnce(T) -> Response,
) -> Response {
    result.map_or_else(|error| Response::Failed(error.to_string()), to_response)
}

/// Returns whether another master must never forward `command` to the leader. Such commands are
/// proposed only by the leader itself, or written directly into the log by `restore` and `recover`.
fn is_never_forwarded(command: &Command) -> bool {
    matches!(
        command,
        Command::Secret(
            SecretCommand::Share { .. }
                | SecretCommand::Accuse(_)
                | SecretCommand::Shared { .. }
                | SecretCommand::Draw(_)
                | SecretCommand::Rotate { .. }
        ) | Command::Master(MasterCommand::ForceNewCluster { .. })
            | Command::Files(FilesCommand::Forget { .. })
    )
}

/// Refuses a command that the master `from` must not forward, and records that in the audit log.
/// The sender has either just lost leadership or is hostile.
async fn refuse_forwarded(consensus: &Consensus, from: MasterId, command: &Command) -> Response {
    let (action, target) = consensus.tables().describe(command);
    let refused = MasterRefusal::NotForwarded { action: action.clone(), master: from };
    let actor = Actor { name: format!("master {from}"), role: Role::Admin, token: None };
    consensus.audit_denied_request(actor, action, target, refused.to_string()).await;
    refusal(consensus, refused.into())
}

/// Returns the response to a forwarded command that the leader refuses without writing it.
fn refusal(consensus: &Consensus, error: CommandError) -> Response {
    let applied = Err(error);
    Response::Proposed(Ok(Proposed {
        revision: consensus.revision(),
        time: consensus.tables().time(),
        applied,
    }))
}

#[async_trait::async_trait]
impl MeshService for MasterService {
    fn admits(&self, master: MasterId) -> bool {
        self.admitted.read().contains(&master) || self.raft.is_member(master)
    }

    fn may_retry_rejoin(&self, master: MasterId) -> bool {
        let Some(handlers) = self.handlers.get() else { return false };
        let masters = handlers.consensus.tables().masters().unwrap_or_default();
        // Admit a replaced master's old key only while its successor is still joining, because the
        // response to its rejoin request may have been lost.
        let joining = Some(MasterState::Joining);
        masters.iter().any(|joined| joined.replaces == Some(master) && joined.state == joining)
    }

    /// Handles one request from the master `from`, whose identity the connection has authenticated.
    ///
    /// A master that is not in the master list may only ask to rejoin.
    async fn handle_request(&self, from: MasterId, request: Request) -> Response {
        // Check admission for every message, because the connection may be older than the master
        // list that removed its master.
        if !self.admits(from) && !matches!(request, Request::Rejoin(_)) {
            tracing::warn!(%from, "refused a request from a master that was removed from the \
                                   cluster; stop that master if it is still running");
            return self.removal_notice(from).unwrap_or_else(|| {
                Response::Failed(
                    "the request was refused because the sending master is not in the master list"
                        .into(),
                )
            });
        }

        // Raft requests work from the start. All others need the rest of the master.
        if let Request::Raft(call) = request {
            return self.raft.handle(from, call).await;
        }
        let Some(RequestHandlers { consensus, files, pillar, presence, credentials }) =
            self.handlers.get()
        else {
            return Response::Failed("this master is still starting; try again shortly".into());
        };

        match request {
            Request::Raft(call) => self.raft.handle(from, call).await,
            // A follower forwards a write to this leader. Bulk and control writes are queued in
            // separate lanes.
            Request::Propose { proposal, bulk, deadline_ms } => {
                let mut proposal = match proposal.decode_opaque() {
                    Ok(proposal) => proposal,
                    Err(error) => {
                        return Response::Proposed(Err(ProposeRefusal::Unreadable(error.into())));
                    }
                };
                if is_never_forwarded(&proposal.command) {
                    return refuse_forwarded(consensus, from, &proposal.command).await;
                }

                // An unsupported level would stop the masters, and one without an actor would not
                // be audited. So the leader does not rely on the sender's checks.
                if let Command::Level { level } = proposal.command {
                    if proposal.actor.is_none() {
                        return refuse_forwarded(consensus, from, &proposal.command).await;
                    }
                    if let Err(error) = feature_level::require_supported(consensus, level).await {
                        return refusal(consensus, error);
                    }
                }

                // Attribute the proposal to the authenticated peer, whatever it claims, for the
                // audit log.
                proposal.by = from;
                let lane = if bulk { Lane::Bulk } else { Lane::Control };
                let timeout = Duration::from_millis(deadline_ms);
                Response::Proposed(consensus.propose_as_leader(proposal, lane, timeout).await)
            }
            Request::ReadIndex => Response::ReadIndex(consensus.read_index_as_leader().await),
            // A periodic health check.
            Request::Probe => Response::Probe {
                wall_unix_micros: consensus.clock().wall_unix_micros(),
                sessions: presence.sessions_of(consensus.id()).unwrap_or(0),
                version: env!("CARGO_PKG_VERSION").into(),
                applied: consensus.revision(),
                time: consensus.group().leading().is_self.then(|| consensus.now()),
                disk_space: Some(Box::new(consensus.space().disk_space())),
                level: consensus.level(),
                state_hashes: consensus.own_state_hashes(),
                latencies: consensus.latencies().own(),
                profile: consensus.profile(),
                secret: consensus.own_secret_epoch(),
                lost_share: consensus.signer().lost_share(consensus.id()),
                configured: self.configured.clone(),
                bad_rows: consensus.tables().bad_rows(),
                remote_write: self.remote_write.status(consensus.clock().monotonic()).map(Box::new),
                gateway: self.gateway.get().map(|gateway| Box::new(gateway.ports())),
            },
            // The peer reports which minions are attached to it.
            Request::Presence(update) => Response::Presence(presence.handle_update(from, update)),
            // The peer has taken itself out of service because its data is damaged.
            Request::Quarantined(cause) => {
                consensus.quarantines().handle_notice(from, cause, consensus.clock().monotonic());
                Response::Done
            }

            // A master that lost its data asks for a new id.
            Request::Rejoin(request) => {
                let granted = match grant::validate_rejoin(consensus, from, &request) {
                    Ok(applicant) => grant::issue(consensus, credentials, &applicant, None).await,
                    Err(refusal) => {
                        consensus
                            .audit_refused_joiner(
                                RefusedJoiner::Master(from),
                                &request.joiner.name,
                                &refusal,
                            )
                            .await;
                        Err(refusal)
                    }
                };
                Response::Rejoined(granted.map(|(grant, _)| Granted(Box::new(grant))))
            }

            // A master that starts without data asks whether the cluster relies on data of its own.
            Request::Known { master } => {
                Response::Known(wiped::cluster_relies_on(consensus, master).await)
            }
            Request::HandOver { to } => {
                let successor = change::transfer_own_leadership(consensus, to).await;
                Response::HandingOver(successor.map_err(|error| error.to_string()))
            }

            // The leader distributes a new state secret, the key that encrypts secrets in the
            // replicated state.
            Request::KeepSecret { epoch, secret } => or_failed(
                secrets::accept_secret(consensus, credentials, from, epoch, &secret.0).await,
                |()| Response::Done,
            ),
            // Ask some of this master's minions to move to another master.
            Request::Dispatch { minions, to } => match self.sessions.get() {
                Some(sessions) => Response::Dispatched(sessions.dispatch(&minions, to)),
                None => Response::Failed("this master is still starting; try again shortly".into()),
            },
            Request::StockAnswer(answer) => {
                if let Some(gateway) = self.gateway.get() {
                    gateway.deliver_answer(*answer);
                }
                Response::Done
            }
            Request::ReadOutput { minion, request } => match self.sessions.get() {
                Some(sessions) => Response::Output(sessions.read_output(minion, request).await),
                None => Response::Output(None),
            },
            Request::Files(request) => {
                or_failed(files.handle_peer_request(from, request).await, Response::Files)
            }
            Request::PillarSettings => Response::PillarSettings(pillar.settings_digest()),
            Request::Statistics(request) => match self.statistics.get() {
                Some(statistics) => or_failed(
                    statistics.handle_peer_request(from, request).await,
                    Response::Statistics,
                ),
                None => Response::Failed("this master is still starting; try again shortly".into()),
            },
            // The peer lacks the current state secret.
            Request::StateSecret => or_failed(
                secrets::secret_for_peer(consensus, credentials, from).await,
                Response::StateSecret,
            ),
            // Threshold signing with the CA's key takes two rounds.
            Request::BeginSignature => {
                or_failed(signing::begin_signature(consensus, from), Response::SignatureBegun)
            }
            Request::FinishSignature(finish) => or_failed(
                signing::finish_signature(consensus, from, &finish).await,
                Response::SignaturePart,
            ),
            // The remaining requests split the CA's key into new shares. Each current holder (a
            // dealer) commits to its contribution and sends one part to each new holder, which
            // forms its share from the parts.
            Request::CommitToSharing { from: in_force, sharing: next } => or_failed(
                sharing::make_dealer_commitment(consensus, in_force, &next).await,
                Response::DealerCommitment,
            ),
            Request::FormShare { number } => match sharing::form_own_share(consensus, number).await
            {
                Ok(public) => Response::ShareFormed(public),
                Err(sharing::FormShareError::Dealers(faults)) => Response::DealersFailed(faults),
                Err(sharing::FormShareError::Holder(cause)) => Response::Failed(cause),
            },
            Request::DealPart { number } => {
                let part = sharing::deal_part(consensus, from, number).await;
                or_failed(part, |part| Response::Part(SecretBytes(part.to_bytes())))
            }
        }
    }

    fn removal_notice(&self, from: MasterId) -> Option<Response> {
        let RequestHandlers { consensus, .. } = self.handlers.get()?;
        let (signed, master_list) = consensus.tables().signed_and_decoded_master_list()?;
        // Send the master list as proof of removal only if the peer is in neither the list nor the
        // Raft group. A group member that is not in this master's list may be new.
        let is_listed = master_list.master(from).is_some();
        (!is_listed && !self.raft.is_member(from)).then(|| Response::Expelled(Box::new(signed)))
    }

    async fn replicate(&self, from: MasterId, link: Link) {
        self.raft.replicate(from, link).await;
    }

    fn note_expired(&self) {
        if let Some(RequestHandlers { consensus, .. }) = self.handlers.get() {
            consensus.rejections().count_expired(Queue::Mesh);
        }
    }

    fn note_refused(&self, from: MasterId, refusal: PeerRejection) {
        let reason = match refusal {
            PeerRejection::NotMember => Reason::MeshUnknownPeer,
            PeerRejection::Malformed => Reason::MeshMalformed,
        };
        if let Some(RequestHandlers { consensus, .. }) = self.handlers.get() {
            consensus.rejections().count_and_report(reason, &format!("master {from}"));
        }
    }
}
