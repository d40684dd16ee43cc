//! Stands in for the agent and the masters during a call without a cluster.
//!
//! Requests for files, the pillar, the mine and calls of other hosts go to the caller. Grains are
//! kept on this host. Everything else needs a cluster or a running agent, and fails with a message
//! that says so.

use crate::config::Config;
use crate::dir::MinionDataDir;
use crate::grains::{self, Edit};
use crate::modules::{Args, python};
use parking_lot::Mutex;
use saltern_sls::data::unpack;
use saltern_sls::pillar::controls;
use saltern_states::MineQuery;
use saltern_states::masters::{MasterCallError, Masters, Pending, Request, Response};
use saltern_tunnel::call::{ANSWER_BYTES_MAX, Answer, PillarQuestion, Question};
use saltern_tunnel::{Tunnel, TunnelError};
use saltern_wire::fetch::{FileRequest, FileResponse, Revisions};
use saltern_wire::function::Invocation;
use saltern_wire::limits::FACTS_BYTES_MAX;
use saltern_wire::peer::{PeerRequest, PeerResponse, PeerReturn, without_ssh_keywords};
use saltern_wire::pillar::{Pillar, PillarPart, PillarRequest};
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::{Map, MinionId, Value, catalog, decode, master_options};
use std::collections::BTreeMap;
use tokio::runtime::Handle;

/// The message for an answer that does not fit its question.
const UNEXPECTED_ANSWER: &str =
    "salt-ssh sent an unexpected answer; this is a bug, please report it";

/// A question in flight. Calling the closure blocks until there is an answer, or a reason why there
/// is none.
type PendingAnswer<'a, T> = Box<dyn FnOnce() -> Result<T, String> + 'a>;

/// An implementation of [`Masters`] that asks the process at the other end of a tunnel.
pub(super) struct Caller {
    tunnel: Tunnel,
    runtime: Handle,
    id: MinionId,
    dir: MinionDataDir,
    /// The grains that the roster sets.
    configured_grains: Map,
    /// The options that the roster sets.
    options: Map,
    /// The facts about this host, which are collected once unless a function refreshes them.
    facts: Mutex<Map>,
    /// Whether the result of the call goes to another host instead of the operator.
    is_for_host: bool,
    /// The returns of published calls that have not been read yet, by the id of the call.
    peer_returns: Mutex<BTreeMap<[u8; 16], Vec<PeerReturn>>>,
}

impl Caller {
    /// Collects the facts about this host. Must be called on the runtime of `tunnel`.
    pub(super) fn new(
        tunnel: Tunnel,
        config: &Config,
        dir: MinionDataDir,
        is_for_host: bool,
    ) -> Self {
        Self {
            tunnel,
            runtime: Handle::current(),
            id: config.id.clone(),
            configured_grains: config.grains.clone(),
            options: config.states.options.clone(),
            facts: Mutex::new(grains::facts_for_call(&dir)),
            dir,
            is_for_host,
            peer_returns: Mutex::default(),
        }
    }

    /// Returns the host's current grains.
    pub(super) fn grains(&self) -> Map {
        let stored = self.dir.grains().unwrap_or_default();
        grains::merge_layers(&self.id, &self.facts.lock(), &self.configured_grains, &stored)
    }

    /// Sends `question` without waiting. The returned closure blocks until the answer arrives.
    fn ask(&self, question: Question) -> PendingAnswer<'_, Answer> {
        let tunnel = self.tunnel.clone();
        let task = self.runtime.spawn(async move {
            let mut stream = tunnel.open().await?;
            stream.send(&question).await?;
            stream.receive::<Answer>(ANSWER_BYTES_MAX).await
        });

        Box::new(|| {
            let answer = futures::executor::block_on(task).unwrap_or(Err(TunnelError::Closed));
            answer.map_err(|error| error.to_string())
        })
    }

    /// Does what a master would do for `call`.
    fn send_to_caller(&self, call: Call) -> PendingAnswer<'_, CallResponse> {
        let (question, is_for_controls) = if let Call::Files(request) = call {
            match request {
                FileRequest::Revisions => (Question::Revisions, false),
                FileRequest::Read(read) => (Question::Read(read), false),
                FileRequest::Push(_) => return Box::new(|| Err(needs_cluster("cp.push"))),
            }
        } else if let Call::Pillar(request) = call {
            let PillarRequest { environment, saltenv, controls_only, vault, .. } = request;
            let question = PillarQuestion { grains: self.grains(), environment, saltenv, vault };
            (Question::Pillar(question), controls_only)
        } else if let Call::Freeze { .. } = call {
            // Only a cluster can freeze a host.
            return Box::new(|| Ok(CallResponse::Freezes(Default::default())));
        } else if let Call::Peer(request) = call {
            return Box::new(move || self.call_peers(*request).map(CallResponse::Peer));
        } else {
            return Box::new(|| Err(needs_cluster("a call of the masters")));
        };

        let pending = self.ask(question);
        Box::new(move || match pending()? {
            Answer::Revisions(revisions) => {
                Ok(CallResponse::Files(FileResponse::Revisions(self.with_own_options(revisions))))
            }
            Answer::Parts(parts) => Ok(CallResponse::Files(FileResponse::Parts(parts))),
            Answer::Pillar(pillar) if is_for_controls => controls_of(&pillar),
            Answer::Pillar(pillar) => Ok(in_one_part(pillar)),
            // A master also sends null as the controls of a pillar that does not render.
            Answer::Refused(_) if is_for_controls => Ok(in_one_part(b"null".into())),
            Answer::Refused(reason) => Err(reason),
            Answer::Returns(_) => Err(UNEXPECTED_ANSWER.into()),
        })
    }

    /// Sends `question`, and waits for the values of the other hosts.
    fn ask_other_hosts(&self, question: Question) -> Result<Vec<PeerReturn>, String> {
        match self.ask(question)()? {
            Answer::Returns(returns) => Ok(returns),
            Answer::Refused(reason) => Err(reason),
            Answer::Revisions(_) | Answer::Parts(_) | Answer::Pillar(_) => {
                Err(UNEXPECTED_ANSWER.into())
            }
        }
    }

    /// Answers one request of a `publish.*` call in place of a master. A `Publish` request waits
    /// for all hosts, and stores their returns for the `Returns` request that follows.
    fn call_peers(&self, request: PeerRequest) -> Result<PeerResponse, String> {
        if let PeerRequest::Publish { id, target, call, .. } = request {
            let returns = self.ask_other_hosts(Question::Publish { target, call })?;
            self.peer_returns.lock().insert(id.0, returns);
            Ok(PeerResponse::Opened)
        } else if let PeerRequest::Returns { id, .. } = request {
            let returns = self.peer_returns.lock().remove(&id.0).unwrap_or_default();
            Ok(PeerResponse::Returns { returns, next: None })
        } else if matches!(request, PeerRequest::IsFinished(_)) {
            Ok(PeerResponse::Finished(true))
        } else {
            Err(needs_cluster("a call of a runner"))
        }
    }

    /// Implements `mine.get`.
    fn read_mine(&self, call: &Invocation) -> Result<Value, String> {
        let keywords = without_ssh_keywords(&call.keywords).map_err(|error| error.to_string())?;
        let parameters = catalog::parameters_of(&call.function).unwrap_or_default();
        let args = Args::bind(parameters, &call.arguments, &keywords);
        let args = args.map_err(|error| error.to_string())?;
        let query = MineQuery::from_args(&args).map_err(|error| error.to_string())?;

        let mut found = Vec::new();
        for name in &query.functions {
            let question = Question::Mine { target: query.target.clone(), name: name.clone() };
            let returns = self.ask_other_hosts(question)?.into_iter();
            let values: Map = returns.map(|each| (each.minion.to_string(), each.value)).collect();
            found.push((name.clone(), values));
        }
        Ok(query.result(&self.id, found))
    }

    /// Lets the roster's options win over the caller's, because they are meant for this host.
    fn with_own_options(&self, mut revisions: Revisions) -> Revisions {
        for name in master_options::adopt(&mut self.options.clone(), &revisions.options) {
            let own = self.options.get(name).cloned().unwrap_or_default();
            revisions.options.insert(name.into(), own);
        }
        revisions
    }

    /// Does what an agent would do for `call`, if that needs no running agent.
    fn run_agent_function(&self, call: &Invocation) -> Result<Value, String> {
        match call.function.as_str() {
            "saltutil.refresh_grains" => {
                *self.facts.lock() = grains::facts_with_tree(&self.dir);
                Ok(true.into())
            }
            // There are no beacons to refresh, and states call this function after a change.
            "saltutil.refresh_beacons" => Ok(true.into()),
            "mine.get" => self.read_mine(call),
            // The caller computes each configured value when a host first asks for it. There is no
            // place to store the values of other functions.
            "mine.update" => {
                let listed = call.keywords.get("mine_functions").or(call.arguments.get(1));
                if listed.is_some_and(python::is_true) {
                    return Err(needs_cluster("mine.update with mine_functions"));
                }
                Ok(true.into())
            }
            function if grains::is_setter(function) => self.set_grains(call),
            function => Err(needs_cluster(function)),
        }
    }

    /// Stores the grains that `call` sets, so that later calls have them too.
    fn set_grains(&self, call: &Invocation) -> Result<Value, String> {
        let parameters = catalog::parameters_of(&call.function).unwrap_or_default();
        let args = Args::bind(parameters, &call.arguments, &call.keywords);
        let args = args.map_err(|error| error.to_string())?;
        let mut all = self.grains();
        let edit = Edit::decide(&call.function, &all, &args).map_err(|error| error.to_string())?;

        edit.apply_to(&mut all);
        let len = Value::Object(all).to_string().len();
        if len > FACTS_BYTES_MAX {
            return Err(grains::too_large(len));
        }

        let mut stored = self.dir.grains().map_err(|error| error.to_string())?;
        edit.apply_to(&mut stored);
        self.dir.store_grains(&stored).map_err(|error| error.to_string())?;
        Ok(edit.returned)
    }
}

impl Masters for Caller {
    fn is_ssh_caller(&self) -> bool {
        !self.is_for_host
    }

    fn request(&self, request: Request) -> Pending<'_, Response> {
        let response = match request {
            Request::Master(call) | Request::Interactive(call) => {
                let pending = self.send_to_caller(call);
                return Box::new(|| {
                    Ok(Response::Master(pending().map_err(MasterCallError::Refused)))
                });
            }
            Request::Agent(call) => Response::Agent(self.run_agent_function(&call)),
            Request::Upgrade(_) => Response::Agent(Err(needs_cluster("an upgrade"))),
            Request::Event(_) => Response::Event(Err(needs_cluster("sending an event"))),
            Request::Record(_) => Response::Event(Err(needs_cluster("a returner"))),
            // The pillar may be shared with hosts that have an agent to run its schedules.
            Request::Definitions(_) => Response::Definitions(Ok(Vec::new())),
        };
        Box::new(|| Ok(response))
    }

    fn explain_missing_environment(&self, environment: &str) -> String {
        format!("The state tree has no environment '{environment}'; check saltenv and file_roots")
    }
}

/// Returns the response with the controls in the encoded `pillar`.
fn controls_of(pillar: &[u8]) -> Result<CallResponse, String> {
    let pillar: Pillar = decode(pillar).map_err(|error| error.to_string())?;
    let json = serde_json::to_vec(&controls(&unpack(&pillar.data)));
    json.map(in_one_part).map_err(|error| error.to_string())
}

/// Returns the response that has all of `bytes` in its first part.
fn in_one_part(bytes: Vec<u8>) -> CallResponse {
    let digest = *blake3::hash(&bytes).as_bytes();
    CallResponse::Pillar(PillarPart {
        digest,
        len: bytes.len() as u64,
        bytes,
        is_unrestricted: false,
    })
}

/// Returns the error message for a `feature` that works only in a cluster.
fn needs_cluster(feature: &str) -> String {
    format!(
        "{feature} needs a cluster, and salt-ssh has none; connect the host to one with `saltern \
         ssh attach`"
    )
}
