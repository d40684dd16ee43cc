//! The request queue of one simulated master, for the operators, who stand outside the simulated
//! network.
//!
//! ```text
//!   operator ──── Ask ────▶ Requests ──▶ a task on the master's machine ──▶ the same calls that its API makes
//!            ◀─ Answered ──              gone with the machine when it crashes: then no answer comes
//! ```

use saltern_consensus::handle::{Consensus, ProposeError, ProposeRequest};
use saltern_consensus::mesh::message::RejoinRequest;
use saltern_members::bootstrap::grant::{create_token, examine_join, examine_rejoin, issue};
use saltern_members::bootstrap::token;
use saltern_node::Node;
use saltern_store::command::{Command, KeyCommand};
use saltern_wire::api::member::MemberRequest;
use saltern_wire::api::{
    ApiError, ApiErrorCode, JoinGrant, JoinRequest, JoinSecret, JoinTokenRequest, Submit,
};
use saltern_wire::{JobId, LogIndex, MasterId, MinionId, RequestId};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use tokio::sync::Notify;

/// How long a join token lives: longer than the beginning of any simulation.
const TOKEN_TTL_MS: u64 = 600_000;

/// Something that an operator wants.
#[derive(Debug, Clone)]
pub enum Ask {
    /// A join token.
    Token {
        /// Names it.
        request: RequestId,
    },
    /// Become a master.
    Join {
        /// What the joiner sends.
        join: Box<JoinRequest>,
        /// Names the write.
        request: RequestId,
    },
    /// Accept the key of a minion.
    AcceptKey {
        /// Which.
        minion: MinionId,
        /// Names the write.
        request: RequestId,
    },
    /// Reject the key of a minion.
    RejectKey {
        /// Which.
        minion: MinionId,
        /// Names the write.
        request: RequestId,
    },
    /// A fresh id for a master whose disk was damaged.
    Rejoin {
        /// Its former id.
        gone: MasterId,
        /// Who it is.
        rejoin: Box<RejoinRequest>,
    },
    /// Change what a master is for.
    Change {
        /// How.
        change: MemberRequest,
        /// Names the write.
        request: RequestId,
    },
    /// Have another master lead.
    HandOver,
    /// Push a revision with one more number in its list.
    Append {
        /// The number.
        number: u64,
    },
    /// Push the files or the pillar for runs of states.
    Publish {
        /// What its files hold.
        number: u64,
    },
    /// Open a job.
    Submit {
        /// The job.
        submit: Box<Submit>,
        /// Who asks.
        user: String,
        /// Names the write.
        request: RequestId,
    },
}

/// What an operator is told.
#[derive(Debug, Clone)]
pub enum Answered {
    /// The secret of a join token.
    Token(JoinSecret),
    /// The joiner's papers.
    Joined(Box<JoinGrant>),
    /// It is as was asked for.
    Done,
    /// It is written; a job has a name.
    Written(LogIndex, Option<JobId>),
    /// It is not, or the outcome is unknown.
    Failed(ApiError),
}

/// One answer that is waited for.
pub type Ticket = u64;

/// Asks and answers of one boot of one master.
#[derive(Default)]
pub struct Requests {
    inner: RefCell<Inner>,
    rung: Notify,
}

#[derive(Default)]
struct Inner {
    next: Ticket,
    asks: VecDeque<(Ticket, Ask)>,
    answers: BTreeMap<Ticket, Answered>,
}

impl Requests {
    /// Hands something in.
    pub fn ask(&self, ask: Ask) -> Ticket {
        let mut inner = self.inner.borrow_mut();
        inner.next += 1;
        let ticket = inner.next;
        inner.asks.push_back((ticket, ask));
        self.rung.notify_one();
        ticket
    }

    /// The answer, if there is one by now.
    pub fn answer(&self, ticket: Ticket) -> Option<Answered> {
        self.inner.borrow_mut().answers.remove(&ticket)
    }

    async fn next(&self) -> (Ticket, Ask) {
        loop {
            if let Some(asked) = self.inner.borrow_mut().asks.pop_front() {
                return asked;
            }
            self.rung.notified().await;
        }
    }
}

/// Serves a master's requests for as long as its machine runs.
pub async fn serve(requests: Rc<Requests>, node: Rc<Node>) {
    loop {
        let (ticket, ask) = requests.next().await;
        let requests = Rc::clone(&requests);
        let node = Rc::clone(&node);
        tokio::task::spawn_local(async move {
            let told = answer(&node, ask).await.unwrap_or_else(Answered::Failed);
            requests.inner.borrow_mut().answers.insert(ticket, told);
        });
    }
}

async fn answer(node: &Node, ask: Ask) -> Result<Answered, ApiError> {
    match ask {
        Ask::Token { request } => {
            let wanted = JoinTokenRequest { ttl_ms: TOKEN_TTL_MS, uses: 1 };
            let (view, _) =
                create_token(&node.consensus, None, &node.credentials, &wanted, request).await?;
            let token = token::read(&view.token).map_err(|error| {
                ApiError::new(ApiErrorCode::Internal, format!("its own token: {error}"))
            })?;
            Ok(Answered::Token(token.secret))
        }
        Ask::Join { join, request } => {
            let applicant = examine_join(&node.consensus, &join).await?;
            let (grant, _) =
                issue(&node.consensus, &node.credentials, &applicant, Some(request)).await?;
            Ok(Answered::Joined(Box::new(grant)))
        }
        Ask::Rejoin { gone, rejoin } => {
            let applicant = examine_rejoin(&node.consensus, gone, &rejoin)?;
            let (grant, _) = issue(&node.consensus, &node.credentials, &applicant, None).await?;
            Ok(Answered::Joined(Box::new(grant)))
        }
        Ask::Change { change, request } => {
            node.change_members(&change, request).await?;
            Ok(Answered::Done)
        }
        Ask::Append { number } => {
            Ok(Answered::Written(crate::list::append(&node.files, number).await?, None))
        }
        Ask::Publish { number } => {
            Ok(Answered::Written(crate::runs::publish(&node.files, number).await?, None))
        }
        Ask::HandOver => {
            node.hand_over().await?;
            Ok(Answered::Done)
        }
        Ask::AcceptKey { minion, request } => {
            decide_key(&node.consensus, minion, request, true).await
        }
        Ask::RejectKey { minion, request } => {
            decide_key(&node.consensus, minion, request, false).await
        }
        Ask::Submit { submit, user, request } => {
            let (submitted, revision) = node.jobs.submit(*submit, &user, request).await?;
            Ok(Answered::Written(revision, Some(submitted.jid)))
        }
    }
}

async fn decide_key(
    consensus: &Consensus,
    minion: MinionId,
    request: RequestId,
    accept: bool,
) -> Result<Answered, ApiError> {
    let Some(key) = consensus.tables().key(&minion) else {
        return Err(ApiError::new(ApiErrorCode::NotFound, format!("{minion} has shown no key")));
    };

    let keys = vec![(minion, key.fingerprint())];
    let by = "operator".to_owned();
    let command =
        if accept { KeyCommand::Accept { keys, by } } else { KeyCommand::Reject { keys, by } };
    let write = ProposeRequest::control(Command::Key(command)).with_id(request);
    let committed = consensus.propose(write).await.map_err(proposed)?;
    match committed.applied {
        Ok(_) => Ok(Answered::Written(committed.revision, None)),
        Err(refused) => Err(ApiError::new(ApiErrorCode::Conflict, refused.to_string())),
    }
}

fn proposed(error: ProposeError) -> ApiError {
    let code = match &error {
        ProposeError::NoQuorum => ApiErrorCode::NoQuorum,
        ProposeError::Unknown | ProposeError::Stopped => ApiErrorCode::Unknown,
        ProposeError::Busy | ProposeError::NoRoom(_) => ApiErrorCode::Busy,
    };
    ApiError::new(code, error.to_string())
}
