//! The messages between a master and its worker processes. Both run the same executable, so the
//! messages need no versioning.

use super::orchestrations::{OrchestrationFailure, OrchestrationTask};
use super::preview::{PreviewRequest, PreviewTask, Verdict};
use super::reactions::{Calls, ReactionTask};
use crate::error::RenderError;
use crate::large_pillars::LargePillarLimit;
use crate::snapshot::Revisions;
use saltern_api_types::pillar::PillarOrigin;
use saltern_repository::passes::Pass;
use saltern_sls::ext_pillar::file_tree::FileTemplates;
use saltern_wire::codec::Encoded;
use saltern_wire::function::Invocation;
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::{Decoder, Map, Value, decode, encode};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use tokio::sync::OwnedSemaphorePermit;

/// The maximum size of a message from a worker, in bytes: the largest pillar, plus as much again
/// for accompanying data.
const MESSAGE_BYTES_MAX: usize = 2 * PILLAR_BYTES_MAX;

/// The size in bytes up to which a message is copied behind its length, so that the reader wakes
/// only once.
const JOINED_BYTES_MAX: usize = 64 * 1024;

/// A task for a worker process.
#[derive(Serialize, Deserialize)]
pub(crate) enum WorkerTask {
    /// Renders the pillar tree with `environment` as `pillarenv`. If a pillar `key` is given, also
    /// finds the files and lines that set it.
    Render { subject: TaskInputs, environment: Option<String>, key: Option<String> },
    /// Finds the locations where a grain, which a minion can forge, decides who gets pillar data.
    Exposed(TaskInputs),
    /// Renders and merges the pillar's top files, with `environment` as `pillarenv`.
    Top { subject: TaskInputs, environment: Option<String> },
    /// Renders the files of a `file_tree`.
    FileTree { subject: TaskInputs, files: FileTemplates },
    /// Renders reaction files for events.
    React(ReactionTask),
    /// Evaluates the conditions of a rule with phases.
    Evaluate { expressions: Vec<String>, variables: Map },
    /// Renders an orchestration.
    Orchestrate(Box<OrchestrationTask>),
    /// Compares the states of one minion at the current revisions and in a branch.
    Preview(Box<PreviewTask>),
    /// Checks the syntax of one SLS file.
    Syntax {
        path: String,
        #[serde(with = "serde_bytes")]
        content: Vec<u8>,
    },
}

/// The inputs that a worker needs to render for one minion: the revisions of the pillar tree and
/// the minion's data.
#[derive(Serialize, Deserialize)]
pub(crate) struct TaskInputs {
    pub revisions: Revisions,
    /// The pass over the tree. Each pass sees other files at the same revisions.
    pub pass: Pass,
    pub grains: Map,
    /// The pillar data merged before this task, in the JSON encoding of `pack`.
    pub pillar: Value,
    pub options: Map,
    pub secrets: BTreeMap<String, String>,
    /// Whether `pillar_host_access` is set.
    pub host_access: bool,
    /// Whether `salt_bridge` is enabled.
    pub bridge: bool,
}

/// The result of a worker's task. Each kind of task fills only its own fields.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct TaskOutput {
    /// The rendered pillar, packed into JSON, or the merged top files.
    pub data: Value,
    /// The estimated memory use of the pillar and its origins, in bytes.
    pub weight: usize,
    /// The files and lines that set the requested pillar key.
    pub origins: Vec<PillarOrigin>,
    /// The mistakes in the pillar files that were tolerated.
    pub warnings: Vec<RenderError>,
    /// The locations where a grain decides who gets pillar data.
    pub exposed: Vec<String>,
    /// The paths that templates have read or looked for, by environment.
    pub files: BTreeMap<String, BTreeSet<String>>,
    /// The calls of the reactions, for each event and within that for each file.
    pub reactions: Vec<Vec<Calls>>,
    /// Whether each condition is true, or its error message.
    pub conditions: Vec<Result<bool, String>>,
    /// The orchestration as JSON text, or the reason why there is none.
    pub orchestration: Option<Result<String, OrchestrationFailure>>,
    /// The effect of a previewed branch on the minion.
    pub verdict: Option<Box<Verdict>>,
    /// The permit that the master took from its limit on concurrent large pillars before it decoded
    /// this message. `None` for a small message, and always in the worker.
    #[serde(skip)]
    pub large_permit: Option<OwnedSemaphorePermit>,
}

/// A request from a worker's templates to the master. The variants mirror the methods of `Tree`,
/// `Host` and `Decrypt`.
#[derive(Serialize, Deserialize)]
pub(crate) enum WorkerRequest {
    Read {
        environment: String,
        path: String,
    },
    List {
        environment: String,
    },
    /// Asks for an option of the master. The response is null if the master does not provide it.
    MasterOption(String),
    RootHas {
        environment: String,
        root: String,
        path: String,
    },
    Has(String),
    Call(Invocation),
    /// Renders an SLS file in Python. `data` holds the grains, pillar, options and further
    /// variables, each packed into JSON.
    Foreign {
        environment: String,
        sls: String,
        path: String,
        source: String,
        data: Box<[Value; 4]>,
    },
    Now,
    Random,
    Log {
        level: String,
        message: String,
    },
    /// Reports all strings derived from secrets so far, which the master must mask too.
    Hide(Vec<String>),
    Gpg(String),
    Sops(String),
    Preview(PreviewRequest),
}

/// The master's response to a worker's request.
#[derive(Serialize, Deserialize)]
pub(crate) enum MasterResponse {
    Value(Value),
    Bytes(#[serde(with = "serde_bytes")] Vec<u8>),
}

/// The interface through which templates reach the master, either directly or over a worker's
/// socket.
pub(crate) trait MasterAccess: Send + Sync {
    /// Handles one request of a template. The error is a message for the template's author.
    fn handle(&self, request: WorkerRequest) -> Result<MasterResponse, String>;

    /// Announces that the SLS file at `path` is rendered next.
    fn begin_sls(&self, _path: &str) {}
}

#[derive(Serialize, Deserialize)]
pub(super) enum ToWorker {
    Task(Box<WorkerTask>),
    Answer(Result<MasterResponse, String>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum FromWorker {
    Question(WorkerRequest),
    Done(Result<TaskOutput, RenderError>),
}

impl Encoded for ToWorker {
    const KIND: u8 = 130;
    const DECODER: Decoder = Decoder::ANSWER;
}

impl Encoded for FromWorker {
    const KIND: u8 = 131;
}

impl MasterResponse {
    pub(crate) fn into_value(self) -> Value {
        if let Self::Value(value) = self { value } else { Value::Null }
    }

    pub(super) fn into_bytes(self) -> Option<Vec<u8>> {
        if let Self::Bytes(bytes) = self { Some(bytes) } else { None }
    }
}

/// Sends `message` with its length prefix.
pub(super) fn send(mut socket: impl Write, message: &impl Encoded) -> io::Result<()> {
    let body = encode(message);
    let length = body.len().to_be_bytes();
    if body.len() <= JOINED_BYTES_MAX {
        return socket.write_all(&[length.as_slice(), body.as_slice()].concat());
    }

    socket.write_all(&length)?;
    socket.write_all(&body)
}

/// Receives a message from a worker. Fails if it is longer than [`MESSAGE_BYTES_MAX`].
///
/// `large` limits how many large pillars the master holds in memory at once. A long message is not
/// read until it gets a permit from that limit, so it waits in the worker's memory.
pub(super) fn receive_from_worker(
    mut socket: impl Read,
    large: &LargePillarLimit,
) -> io::Result<FromWorker> {
    let length = receive_length(&mut socket)?;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let permit = large.admit(length);
    let mut message = receive_body(socket, length)?;
    if let FromWorker::Done(Ok(output)) = &mut message {
        output.large_permit = permit;
    }
    Ok(message)
}

/// Receives a message from the master. There is no size limit, because a result from the mine may
/// be larger than a pillar.
pub(super) fn receive_from_master(mut socket: impl Read) -> io::Result<ToWorker> {
    let length = receive_length(&mut socket)?;
    receive_body(socket, length)
}

fn receive_length(mut socket: impl Read) -> io::Result<usize> {
    let mut length = [0; size_of::<usize>()];
    socket.read_exact(&mut length)?;
    Ok(usize::from_be_bytes(length))
}

fn receive_body<T: Encoded>(mut socket: impl Read, length: usize) -> io::Result<T> {
    let mut body = vec![0; length];
    socket.read_exact(&mut body)?;
    decode(&body).map_err(|_| io::ErrorKind::InvalidData.into())
}
