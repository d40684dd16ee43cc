//! What a master and its worker say to each other. Both are the same program, so none of it has a
//! history.

use crate::error::Unrendered;
use crate::large::LargePlace;
use crate::snapshot::Revisions;
use saltern_wire::codec::Encoded;
use saltern_wire::function::Invocation;
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::pillar::Origin;
use saltern_wire::{Map, Value, decode, encode};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use tokio::sync::OwnedSemaphorePermit;

/// Longest message, in bytes: the largest pillar, and as much again for what goes with it.
const MESSAGE_BYTES_MAX: usize = 2 * PILLAR_BYTES_MAX;

/// What a worker is to do.
#[derive(Serialize, Deserialize)]
pub(crate) enum Task {
    /// Renders the tree under this `pillarenv`, and finds the origins of `key`.
    Render { subject: Subject, environment: Option<String>, key: Option<String> },
    /// Finds the places at which a grain decides.
    Exposed(Subject),
    /// Parses one SLS.
    Syntax {
        path: String,
        #[serde(with = "serde_bytes")]
        content: Vec<u8>,
    },
}

/// The tree and the minion of a task.
#[derive(Serialize, Deserialize)]
pub(crate) struct Subject {
    pub revisions: Revisions,
    pub grains: Map,
    /// The pillar so far, packed.
    pub pillar: Value,
    pub options: Map,
    pub secrets: BTreeMap<String, String>,
    /// `pillar_host_access`.
    pub host_access: bool,
    /// `salt_bridge`.
    pub bridge: bool,
}

/// What came of a task; each fills its own fields.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Output {
    /// The pillar, packed.
    pub data: Value,
    /// About how many bytes of memory it takes.
    pub weight: usize,
    pub origins: Vec<Origin>,
    pub exposed: Vec<String>,
    /// The paths that were looked at, by environment.
    pub files: BTreeMap<String, BTreeSet<String>>,
    /// On the master, the place for a large pillar, if it was needed to decode this one.
    #[serde(skip)]
    pub large_place: Option<OwnedSemaphorePermit>,
}

/// What templates need of the master: the methods of `Tree`, `Host` and `Decrypt`.
#[derive(Serialize, Deserialize)]
pub(crate) enum Question {
    Read {
        environment: String,
        path: String,
    },
    List {
        environment: String,
    },
    Has(String),
    Call(Invocation),
    /// An SLS for stock Salt. `data` has grains, pillar, options and further variables, packed.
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
    /// All that is to be masked by now.
    Hide(Vec<String>),
    Gpg(String),
    Sops(String),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Answer {
    Value(Value),
    Bytes(#[serde(with = "serde_bytes")] Vec<u8>),
}

/// The master, as templates reach it.
pub(crate) trait Answers: Send + Sync {
    fn answer(&self, question: Question) -> Result<Answer, String>;

    /// Hears which SLS is rendered next.
    fn begin(&self, _path: &str) {}
}

#[derive(Serialize, Deserialize)]
pub(super) enum ToWorker {
    Task(Box<Task>),
    Answer(Result<Answer, String>),
}

#[derive(Serialize, Deserialize)]
pub(super) enum FromWorker {
    Question(Question),
    Done(Result<Output, Unrendered>),
}

impl Encoded for ToWorker {
    const KIND: u8 = 130;
}

impl Encoded for FromWorker {
    const KIND: u8 = 131;
}

impl Answer {
    pub(super) fn into_value(self) -> Value {
        if let Self::Value(value) = self { value } else { Value::Null }
    }

    pub(super) fn into_bytes(self) -> Option<Vec<u8>> {
        if let Self::Bytes(bytes) = self { Some(bytes) } else { None }
    }
}

/// In one write, so that the reader wakes once.
pub(super) fn send(mut socket: impl Write, message: &impl Encoded) -> io::Result<()> {
    let body = encode(message);
    socket.write_all(&[body.len().to_be_bytes().as_slice(), body.as_slice()].concat())
}

/// From a worker, which is held to [`MESSAGE_BYTES_MAX`]. A long message waits in the worker until
/// `large` admits it.
pub(super) fn from_worker(mut socket: impl Read, large: &LargePlace) -> io::Result<FromWorker> {
    let length = receive_length(&mut socket)?;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let place = large.admit(length);
    let mut message = receive_body(socket, length)?;
    if let FromWorker::Done(Ok(output)) = &mut message {
        output.large_place = place;
    }
    Ok(message)
}

/// From the master. What the mine answers may be longer than a pillar.
pub(super) fn from_master(mut socket: impl Read) -> io::Result<ToWorker> {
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
