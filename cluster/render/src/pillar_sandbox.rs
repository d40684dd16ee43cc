//! Restricts a pillar rendering whose result a preview may show (ADR 101).
//!
//! Apart from files and options, its templates get only what [`Sandbox::handle`] returns. This
//! module has no access to the master, so it cannot run a program, decrypt or read a secret.

use crate::placeholder::{self, Frozen};
use crate::worker::{MasterResponse, WorkerRequest, Workers};
use saltern_model::access::ReadScope;
use saltern_sls::databases;
use saltern_sls::pillar::{HOST_FUNCTIONS, MINE_FUNCTIONS, RUNNER_FUNCTIONS};
use saltern_system::lock::PrivateMutex;
use saltern_wire::Value;
use saltern_wire::function::Invocation;
use std::sync::Arc;

/// The replacement for the master in one pillar rendering.
pub(crate) struct Sandbox {
    /// The preview's own worker processes.
    pub workers: Arc<Workers>,
    /// The packed data of each external source, with placeholders for its values.
    pub external: Vec<Value>,
    /// The minions whose mine values the caller may read.
    pub scope: ReadScope,
    pub frozen: Frozen,
    /// Whether a real rendering could use Python.
    pub has_python: bool,
    pub record: PrivateMutex<SandboxRecord>,
}

/// The ways in which a restricted rendering may differ from a real one.
#[derive(Default)]
pub(crate) struct SandboxRecord {
    /// Whether the templates got a placeholder, or only a part of the mine.
    pub has_placeholders: bool,
    /// The message of the first request that was refused.
    pub refusal: Option<String>,
    /// The number of random values drawn so far.
    pub draws: u64,
}

impl Sandbox {
    /// Answers a template's request for anything but files. `mine_get` runs `mine.get`, given the
    /// call, the index of its first argument and the minions to consider.
    pub(crate) fn handle(
        &self,
        request: WorkerRequest,
        mine_get: impl FnOnce(&Invocation, usize, &ReadScope) -> Result<Value, String>,
    ) -> Result<MasterResponse, String> {
        let record = &mut *self.record.lock();
        let value = match request {
            WorkerRequest::Has(function) => {
                let known = [&MINE_FUNCTIONS[..], &RUNNER_FUNCTIONS, &HOST_FUNCTIONS].concat();
                let is_known =
                    known.contains(&function.as_str()) || databases::is_function(&function);
                if !is_known && self.has_python {
                    return Err(record.refuse("Python"));
                }
                is_known.into()
            }
            WorkerRequest::Call(call) => {
                let runner = call.arguments.first().or(call.keywords.get("name"));
                let first = match (call.function.as_str(), runner.and_then(Value::as_str)) {
                    ("mine.get", _) => 0,
                    ("saltutil.runner", Some("mine.get")) => 1,
                    (function, _) => return Err(record.refuse(function)),
                };
                record.has_placeholders |= !self.scope.is_unrestricted();
                mine_get(&call, first, &self.scope)?
            }
            WorkerRequest::Foreign { .. } => return Err(record.refuse("Python")),
            WorkerRequest::Gpg(message) => {
                record.has_placeholders = true;
                return Ok(MasterResponse::Bytes(placeholder::for_ciphertext(&message).into()));
            }
            WorkerRequest::Sops(file) => {
                record.has_placeholders = true;
                return Ok(MasterResponse::Bytes(placeholder::for_sops(&file).into()));
            }
            WorkerRequest::Now => self.frozen.unix_micros.into(),
            WorkerRequest::Random => {
                record.draws += 1;
                self.frozen.random(record.draws).into()
            }
            WorkerRequest::Log { .. }
            | WorkerRequest::Hide(_)
            | WorkerRequest::Read { .. }
            | WorkerRequest::List { .. }
            | WorkerRequest::MasterOption(_)
            | WorkerRequest::RootHas { .. }
            | WorkerRequest::Preview(_) => Value::Null,
        };
        Ok(MasterResponse::Value(value))
    }
}

impl SandboxRecord {
    /// Records that a template needed `feature`, and returns the message for that.
    fn refuse(&mut self, feature: &str) -> String {
        let message = format!("a pillar template needs {feature}, which a preview does not run");
        self.refusal.get_or_insert(message).clone()
    }
}
