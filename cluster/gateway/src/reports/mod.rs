//! Serves the requests in which a stock minion reports something or calls other minions: returns,
//! events, the mine and `publish.*`.
//!
//! Each request is translated into the calls that a native minion would make. The gateway also does
//! the part that a native minion does itself: it masks secrets, shortens what is too large, and
//! makes a repeated report recognisable.
//!
//! **Invariants.** Secrets are masked before anything is proposed. The sender is always the
//! authenticated minion, whatever the fields of the request say.

mod events;
mod mine;
mod peers;
mod returns;

pub(crate) use events::is_direct_event;
pub(crate) use returns::record;

use crate::context::{Context, Minion, parse};
use crate::files::FileService;
use crate::pillar::PillarService;
use saltern_salt_protocol::{Packed, packed};
use saltern_wire::session::CallError;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{Map, Value};
use serde::Deserialize;

/// The service for the reports of all stock minions at one master.
#[derive(Default)]
pub(crate) struct Reports {
    starts: events::Starts,
    direct_events: events::DirectEvents,
}

/// The minion that has sent a request, and the services that the request needs.
pub(crate) struct Sender<'a> {
    pub(crate) context: &'a Context,
    pub(crate) files: &'a FileService,
    pub(crate) pillar: &'a PillarService,
    pub(crate) minion: &'a Minion,
}

/// A field in which Salt accepts a text or a list of texts.
#[derive(Deserialize)]
#[serde(untagged)]
enum Texts {
    One(String),
    List(Vec<String>),
}

impl Reports {
    /// Serves the request `cmd` of `sender`, and returns the reply.
    ///
    /// Fails with `Invalid` if the request is unknown, malformed or refused, and with another
    /// `CallError` if the cluster cannot serve it now.
    pub(crate) async fn handle(
        &self,
        sender: &Sender<'_>,
        cmd: &str,
        fields: Map,
    ) -> Result<Packed, CallError> {
        let done = |()| Value::Bool(true);

        let reply = match cmd {
            "_return" => returns::receive(sender, parse(fields)?).await.map(done),
            "_minion_event" => events::receive(sender, self, fields).await.map(done),
            "_mine" => mine::update(sender, parse(fields)?).await.map(done),
            "_mine_delete" => mine::delete(sender, parse(fields)?).await.map(done),
            "_mine_flush" => mine::flush(sender).await.map(done),
            "_mine_get" => mine::get(sender, parse(fields)?).await,
            "minion_pub" => peers::publish(sender, parse(fields)?).await,
            "pub_ret" => peers::read_returns(sender, parse(fields)?).await,
            "minion_runner" => peers::call_runner(sender, parse(fields)?).await,
            "_register_resources" => check_no_resources(&fields).map(done),
            "revoke_auth" => peers::revoke_key(sender, parse(fields)?).await.map(done),
            _ => Err(invalid(format!(
                "the request {cmd:.64} is not supported; use the functions that come with Salt"
            ))),
        };
        Ok(packed::from_json(&reply?))
    }

    /// Notes that `minion` has answered a probe from the `process`, and publishes the start event
    /// of that process if this master has received it.
    pub(crate) async fn probed(&self, context: &Context, minion: &Minion, process: Option<u64>) {
        if let Err(error) = self.starts.handle_probe(context, minion, process).await {
            tracing::warn!(minion = %minion.id, %error, "cannot publish a minion's start event");
        }
    }
}

impl Sender<'_> {
    /// Replaces the minion's secrets in `value` with the mask.
    async fn mask(&self, value: &mut Value) -> Result<(), CallError> {
        Ok(self.pillar.mask(self.context, self.minion, value).await?)
    }

    /// Returns whether `value` contains one of the minion's secrets.
    async fn has_secret(&self, value: &Value) -> Result<bool, CallError> {
        let mut masked = value.clone();
        self.mask(&mut masked).await?;
        Ok(masked != *value)
    }
}

/// Checks the resources that a minion of Salt 3008 registers at every start. There must be none.
fn check_no_resources(fields: &Map) -> Result<(), CallError> {
    if fields.get("resources").and_then(Value::as_object).is_none_or(Map::is_empty) {
        return Ok(());
    }
    Err(invalid("Salt's resources are not supported; remove them from the minion's pillar"))
}

/// Builds a target from the fields `tgt` and `tgt_type` of a request.
fn target(tgt: Texts, tgt_type: &str) -> Result<Target, CallError> {
    let kind = TargetKind::parse(tgt_type).map_err(invalid)?;
    match tgt {
        Texts::One(expression) => Ok(Target::new(kind, expression)),
        Texts::List(ids) if kind == TargetKind::List => Ok(Target::new(kind, ids.join(","))),
        Texts::List(words) if kind == TargetKind::Compound => {
            Ok(Target::new(kind, words.join(" ")))
        }
        Texts::List(_) => {
            Err(invalid(format!("a target of type {tgt_type} cannot be a list; use tgt_type=list")))
        }
    }
}

/// Returns whether Salt has replaced `value`, or a value in its mappings, because a message
/// exceeded the minion's `max_event_size`.
fn is_trimmed(value: &Value) -> bool {
    value == "VALUE_TRIMMED" || value.as_object().is_some_and(|map| map.values().any(is_trimmed))
}

/// Returns `N` bytes of the hash of `value`.
fn hash<const N: usize>(value: &Value) -> [u8; N] {
    let mut bytes = [0; N];
    blake3::Hasher::new().update(value.to_string().as_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

fn invalid(reason: impl ToString) -> CallError {
    CallError::Invalid(reason.to_string())
}

fn unexpected_response() -> CallError {
    invalid("a call has returned an unexpected response; this is a bug, please report it")
}
