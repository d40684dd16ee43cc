//! The request queue of one simulated master. It replaces the HTTP API for the operators, who run
//! outside the simulated network.
//!
//! ```text
//!   operator ── request ───▶ queue ──▶ task on the master's machine ──▶ the calls of the API
//!            ◀─ response ──            (dies when the machine crashes, so no response comes)
//! ```

use crate::reactor::rules;
use crate::revisions::{self, NumberedTree};
use saltern_api_types::member::MemberRequest;
use saltern_api_types::{
    ApiError, ApiErrorCode, JoinGrant, JoinRequest, JoinSecret, JoinTokenRequest, SubmitJobRequest,
};
use saltern_consensus::handle::{Consensus, PROPOSE_TIMEOUT, ProposeError, ProposeRequest};
use saltern_consensus::mesh::message::RejoinRequest;
use saltern_members::bootstrap::grant::{create_token, issue, validate_join, validate_rejoin};
use saltern_members::bootstrap::token;
use saltern_model::access::{Actor, Role};
use saltern_model::automation::{self, AutomationId};
use saltern_model::cloud::MachineRequest;
use saltern_model::rollout::RolloutRequest;
use saltern_node::Node;
use saltern_store::command::{AutomationCommand, Command, EventCommand, KeyCommand};
use saltern_wire::files::TreeKind;
use saltern_wire::master::MasterRecord;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{JobId, LogIndex, MasterId, MinionId, RequestId, Value};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use tokio::sync::Notify;

/// The lifetime of a join token, in milliseconds. It is longer than the set-up of any simulation.
const TOKEN_TTL_MS: u64 = 600_000;

/// The name of the admin who starts and controls orchestrations and rollouts.
pub const OPERATOR: &str = "operator";

/// A request from a simulated operator to a master.
#[derive(Debug, Clone)]
pub enum OperatorRequest {
    /// Creates a join token.
    CreateJoinToken {
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
    /// Adds a new master to the cluster.
    Join {
        /// The request of the joining master.
        join: Box<JoinRequest>,
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
    /// Accepts the key of a minion.
    AcceptKey {
        /// The minion whose key is accepted.
        minion: MinionId,
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
    /// Rejects the key of a minion.
    RejectKey {
        /// The minion whose key is rejected.
        minion: MinionId,
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
    /// Issues a new id to a master whose disk was damaged.
    Rejoin {
        /// The master's former id.
        former_id: MasterId,
        /// The master's request, which proves its identity.
        rejoin: Box<RejoinRequest>,
    },
    /// Changes the role of a master in the cluster.
    ChangeMembers {
        /// The membership change to make.
        change: MemberRequest,
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
    /// Transfers leadership to another master.
    HandOver,
    /// Pushes a revision of files in which one number is appended to the list of pushes.
    Append {
        /// The number to append.
        number: u64,
    },
    /// Pushes a new state tree (for an even number) or a new pillar tree (for an odd one), which
    /// `state.apply` jobs then use.
    Publish {
        /// The number that is written into every file of the tree.
        number: u64,
    },
    /// Pushes the reaction files.
    PushReactions,
    /// Pushes the definitions of rules, schedules and returners.
    PushConfig {
        /// The content of the definitions file.
        config: Value,
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
    /// Pauses or resumes a rule or a schedule.
    SetPaused {
        /// The name of the rule or the schedule.
        rule: AutomationId,
        /// Whether to pause the rule.
        paused: bool,
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
    /// Sends an event without data.
    SendEvent {
        /// The event's tag.
        tag: String,
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
    /// Pushes a state tree.
    PushFiles {
        /// The path and the text of each file.
        files: Vec<(String, String)>,
    },
    /// Pushes a numbered revision of the state tree or the pillar.
    PushNumbered {
        /// The revision.
        revision: NumberedTree,
    },
    /// Rolls the base environment back to its previous revision.
    RollBackFiles {
        /// The tree of the environment.
        tree: TreeKind,
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
    /// Starts an orchestration.
    Orchestrate {
        /// The call of `state.orchestrate`.
        call: RunnerCall,
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
    /// Starts a rollout.
    StartRollout {
        /// The plan and the options.
        rollout: Box<RolloutRequest>,
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
    /// Starts an operation on machines.
    Machines {
        /// The work of the operation.
        work: Box<MachineRequest>,
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
    /// Commits a command of an admin, such as the pause of an orchestration or a promotion.
    Control {
        /// The command.
        command: Box<Command>,
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
    /// Submits a job.
    Submit {
        /// The job.
        submit: Box<SubmitJobRequest>,
        /// The user that is recorded in the job.
        user: String,
        /// The id that makes retries of this request idempotent.
        request: RequestId,
    },
}

/// A master's response to a simulated operator.
#[derive(Debug, Clone)]
pub enum OperatorResponse {
    /// The secret of a join token.
    Token(JoinSecret),
    /// The credentials that were granted to a joining master.
    Joined(Box<JoinGrant>),
    /// The request succeeded and has no result.
    Done,
    /// The write was committed at this log index. A job submission also returns the job id.
    Written(LogIndex, Option<JobId>),
    /// The request failed, or its outcome is unknown.
    Failed(ApiError),
}

/// The number that identifies a queued request, with which the operator collects the response.
pub type Ticket = u64;

/// The queued requests and uncollected responses of one master during one boot.
#[derive(Default)]
pub struct RequestQueue {
    inner: RefCell<Inner>,
    /// The signal that wakes the master's task when a request is queued.
    request_queued: Notify,
}

#[derive(Default)]
struct Inner {
    next: Ticket,
    requests: VecDeque<(Ticket, OperatorRequest)>,
    responses: BTreeMap<Ticket, OperatorResponse>,
}

impl RequestQueue {
    /// Queues a request for the master, and returns the ticket for its response.
    pub fn send(&self, request: OperatorRequest) -> Ticket {
        let mut inner = self.inner.borrow_mut();
        inner.next += 1;
        let ticket = inner.next;
        inner.requests.push_back((ticket, request));
        self.request_queued.notify_one();
        ticket
    }

    /// Removes and returns the response for `ticket`, or returns `None` if the master has not
    /// responded yet.
    pub fn take_response(&self, ticket: Ticket) -> Option<OperatorResponse> {
        self.inner.borrow_mut().responses.remove(&ticket)
    }

    /// Waits for the next queued request.
    async fn next(&self) -> (Ticket, OperatorRequest) {
        loop {
            if let Some(queued) = self.inner.borrow_mut().requests.pop_front() {
                return queued;
            }
            self.request_queued.notified().await;
        }
    }
}

/// Serves a master's request queue until its machine goes down. Each request runs in its own task.
pub async fn serve(requests: Rc<RequestQueue>, node: Rc<Node>) {
    loop {
        let (ticket, request) = requests.next().await;
        let requests = Rc::clone(&requests);
        let node = Rc::clone(&node);
        tokio::task::spawn_local(async move {
            let response =
                handle_request(&node, request).await.unwrap_or_else(OperatorResponse::Failed);
            requests.inner.borrow_mut().responses.insert(ticket, response);
        });
    }
}

/// Carries out one operator request on a master, with the same calls that the HTTP API makes.
async fn handle_request(
    node: &Node,
    message: OperatorRequest,
) -> Result<OperatorResponse, ApiError> {
    match message {
        OperatorRequest::CreateJoinToken { request } => {
            let options = JoinTokenRequest { ttl_ms: TOKEN_TTL_MS, uses: 1 };
            let (view, _) =
                create_token(&node.consensus, None, &node.credentials, &options, request).await?;
            let token = token::read(&view.token).map_err(|error| {
                ApiError::new(ApiErrorCode::Internal, format!("its own token: {error}"))
            })?;
            Ok(OperatorResponse::Token(token.secret))
        }
        OperatorRequest::Join { join, request } => {
            let applicant = validate_join(&node.consensus, &join).await?;
            let (grant, _) =
                issue(&node.consensus, &node.credentials, &applicant, Some(request)).await?;
            Ok(OperatorResponse::Joined(Box::new(grant)))
        }

        // A former member asks for a new id.
        OperatorRequest::Rejoin { former_id, rejoin } => {
            serve_rejoin(node, former_id, &rejoin).await
        }
        OperatorRequest::ChangeMembers { change, request } => {
            node.change_members(&change, request).await?;
            Ok(OperatorResponse::Done)
        }

        // Push a revision of the file tree that appends `number` to a list. The `None` in this
        // response and the next means that no job was created.
        OperatorRequest::Append { number } => {
            Ok(OperatorResponse::Written(crate::list::append(&node.files, number).await?, None))
        }

        // Push a state or pillar tree that contains `number`.
        OperatorRequest::Publish { number } => Ok(OperatorResponse::Written(
            crate::state_runs::publish(&node.files, number).await?,
            None,
        )),
        // Transfer the Raft leadership to another master.
        OperatorRequest::HandOver => {
            node.hand_over().await?;
            Ok(OperatorResponse::Done)
        }
        OperatorRequest::AcceptKey { minion, request } => {
            let accept = true;
            decide_key(&node.consensus, minion, request, accept).await
        }
        OperatorRequest::RejectKey { minion, request } => {
            let accept = false;
            decide_key(&node.consensus, minion, request, accept).await
        }
        OperatorRequest::PushReactions => {
            Ok(OperatorResponse::Written(rules::push_files(&node.files).await?, None))
        }
        OperatorRequest::PushConfig { config, request } => {
            let definitions = automation::parse(&config)
                .map_err(|error| ApiError::new(ApiErrorCode::Invalid, error.to_string()))?;
            let push = AutomationCommand::Push { definitions, based_on: None };
            commit(&node.consensus, Command::Automation(push), request).await
        }
        OperatorRequest::SetPaused { rule, paused, request } => {
            let change = AutomationCommand::SetPaused { id: rule, paused };
            commit(&node.consensus, Command::Automation(change), request).await
        }
        OperatorRequest::SendEvent { tag, request } => {
            let send = EventCommand::Send { tag, data: serde_json::json!({}).into() };
            commit(&node.consensus, Command::Event(send), request).await
        }
        OperatorRequest::PushFiles { files } => {
            let revision = crate::state_runs::push_texts(&node.files, "script", files).await?;
            Ok(OperatorResponse::Written(revision, None))
        }
        OperatorRequest::PushNumbered { revision } => {
            Ok(OperatorResponse::Written(revisions::push(&node.files, revision).await?, None))
        }
        OperatorRequest::RollBackFiles { tree, request } => {
            let revision = revisions::roll_back(&node.files, tree, request).await?;
            Ok(OperatorResponse::Written(revision, None))
        }
        OperatorRequest::Orchestrate { call, request } => {
            node.consensus.confirm(PROPOSE_TIMEOUT).await?;
            let jid = node.automations.start_orchestration(call, admin(), request).await?;
            Ok(OperatorResponse::Written(node.consensus.revision(), Some(jid)))
        }
        OperatorRequest::StartRollout { rollout, request } => {
            node.consensus.confirm(PROPOSE_TIMEOUT).await?;
            let (id, revision) = node.automations.start_rollout(admin(), *rollout, request).await?;
            Ok(OperatorResponse::Written(revision, Some(id)))
        }
        OperatorRequest::Machines { work, request } => {
            node.consensus.confirm(PROPOSE_TIMEOUT).await?;
            let jid = node.automations.start_machine_operation(admin(), *work, request).await?;
            Ok(OperatorResponse::Written(node.consensus.revision(), Some(jid)))
        }
        OperatorRequest::Control { command, request } => {
            let write = ProposeRequest::control(*command).with_id(request).on_behalf_of(admin());
            propose(&node.consensus, write).await
        }
        OperatorRequest::Submit { submit, user, request } => {
            let (submitted, revision) = node.jobs.submit(*submit, &user, request).await?;
            Ok(OperatorResponse::Written(revision, Some(submitted.jid)))
        }
    }
}

/// Returns the admin [`OPERATOR`], who needs no token.
fn admin() -> Actor {
    Actor { name: OPERATOR.into(), role: Role::Admin, token: None }
}

/// Grants a new id to the master that had the id `former_id`.
///
/// Fails with `Denied` or `NotFound` if that master was removed and has to join with a token.
async fn serve_rejoin(
    node: &Node,
    former_id: MasterId,
    rejoin: &RejoinRequest,
) -> Result<OperatorResponse, ApiError> {
    let applicant = validate_rejoin(&node.consensus, former_id, rejoin)?;
    let failure = match issue(&node.consensus, &node.credentials, &applicant, None).await {
        Ok((grant, _)) => return Ok(OperatorResponse::Joined(Box::new(grant))),
        Err(failure) => failure,
    };

    // A removal during the rejoin is one of several conflicts. It is the only one after which the
    // master list has neither the former id nor the new key.
    let is_applicant = |master: &MasterRecord| {
        master.id == former_id || master.public_key == rejoin.joiner.public_key
    };
    let master_list = node.consensus.tables().decoded_master_list();
    let was_removed = master_list.is_some_and(|list| !list.masters.iter().any(is_applicant));
    if failure.code == ApiErrorCode::Conflict && was_removed {
        return Err(ApiError::new(ApiErrorCode::Denied, failure.message));
    }
    Err(failure)
}

/// Accepts or rejects the key that `minion` has presented, and waits for the commit.
///
/// Fails with `NotFound` if the master has no such key, with `Conflict` if the state machine
/// refuses the change, or if the proposal fails.
async fn decide_key(
    consensus: &Consensus,
    minion: MinionId,
    request: RequestId,
    accept: bool,
) -> Result<OperatorResponse, ApiError> {
    let Some(key) = consensus.tables().key(&minion) else {
        return Err(ApiError::new(ApiErrorCode::NotFound, format!("{minion} has shown no key")));
    };

    let keys = vec![(minion, key.fingerprint())];
    let by = "operator".to_owned();
    let command =
        if accept { KeyCommand::Accept { keys, by } } else { KeyCommand::Reject { keys, by } };
    commit(consensus, Command::Key(command), request).await
}

/// Proposes `command` under the id `request`, and waits for the commit.
///
/// Fails with `Conflict` if the state machine refuses the command, or if the proposal fails.
async fn commit(
    consensus: &Consensus,
    command: Command,
    request: RequestId,
) -> Result<OperatorResponse, ApiError> {
    propose(consensus, ProposeRequest::control(command).with_id(request)).await
}

/// Proposes `write`, and waits for the commit. Fails as [`commit`] does.
async fn propose(
    consensus: &Consensus,
    write: ProposeRequest,
) -> Result<OperatorResponse, ApiError> {
    let committed = consensus.propose(write).await.map_err(propose_error_to_api)?;
    match committed.applied {
        Ok(_) => Ok(OperatorResponse::Written(committed.revision, None)),
        Err(refused) => Err(ApiError::new(ApiErrorCode::Conflict, refused.to_string())),
    }
}

/// Converts a failed proposal to the error that the API would return.
fn propose_error_to_api(error: ProposeError) -> ApiError {
    let code = match &error {
        ProposeError::Unreadable(_) => ApiErrorCode::Invalid,
        ProposeError::NoQuorum => ApiErrorCode::NoQuorum,
        ProposeError::Unknown | ProposeError::Stopped => ApiErrorCode::Unknown,
        ProposeError::Busy | ProposeError::NoDiskSpace(_) | ProposeError::OverQuota(_) => {
            ApiErrorCode::Busy
        }
    };
    ApiError::new(code, error.to_string())
}
