//! The functions `publish.*`, with which this minion calls other minions and runners.
//!
//! **Invariants.** A call draws one id, and every request for it carries that id. The call
//! therefore opens one job, even if the agent restarts or the master fails meanwhile. No secret of
//! this minion becomes an argument, because a job's arguments are stored and shown.

use super::engine::{RunContext, failed};
use crate::masters::Masters;
use saltern_modules::{Args, ArgumentError, FunctionError, FunctionResult, Host};
use saltern_sls::SALT_WORDS;
use saltern_system::clock::SystemEntropy;
use saltern_wire::freeze::RunSource;
use saltern_wire::function::{Invocation, WordRule};
use saltern_wire::io::draw;
use saltern_wire::peer::{
    PeerCallId, PeerRequest, PeerResponse, PeerReturn, RETURNS_BYTES_MAX, TIMEOUT_MS_MAX,
    parse_call,
};
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{Map, Value, cast, catalog, value};
use serde_json::json;
use std::time::Duration;

/// Salt's default for the argument `timeout`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// The first pause between two questions whether the job has finished. Each pause is twice as long
/// as the one before.
const POLL_FIRST: Duration = Duration::from_millis(10);

/// The longest pause between two such questions, and the pause after a master has said that this
/// minion is at a limit.
const POLL_MAX: Duration = Duration::from_millis(500);

/// The connection through which one call reaches the masters.
struct PeerClient<'a> {
    host: &'a Host,
    masters: &'a dyn Masters,
    timeout: Duration,
}

impl RunContext {
    /// Records that `call` was typed on this host's command line, and not made by a template or a
    /// state. Does nothing if the run has another source.
    pub(super) fn note_direct_publish(&self, call: &Invocation) {
        if self.location.source == RunSource::Local {
            self.typed_publish.get_or_init(|| call.clone());
        }
    }

    /// Runs `publish.publish`, `publish.full_data` or `publish.runner`.
    ///
    /// Fails if an argument is invalid, if the masters refuse the call, or if none responds.
    pub(super) fn call_publish_function(&self, call: &Invocation) -> FunctionResult {
        let parameters = catalog::parameters_of(&call.function).unwrap_or_default();
        let args = Args::bind(parameters, &call.arguments, &call.keywords)?;
        let is_runner = call.function == "publish.runner";
        let timeout = timeout(&args)?;

        // Parse arguments by Salt's rule only if the call was typed on the command line. In any
        // other call, a template, a reaction or an orchestration may have inserted untrusted text,
        // which is no longer marked as such.
        let is_typed = self.typed_publish.get() == Some(call);
        let rule = if is_typed { SALT_WORDS } else { WordRule::Saltern };
        let remote = remote_call(rule, &args, is_runner)?;
        if !remote_call(SALT_WORDS, &args, is_runner).is_ok_and(|in_salt| in_salt == remote) {
            tracing::warn!(
                "{} has read a string in `arg` as `saltern run` does, and Salt would give it \
                 another value; pass the value itself, such as false instead of \"off\"",
                call.function
            );
        }
        self.refuse_secrets(&remote)?;

        let host = self.host();
        let (Some(host), Some(masters)) = (host, self.templates.masters.as_deref()) else {
            return Err(failed(format!(
                "{} needs the masters, but this call has none; run it on a connected minion, \
                 without --local",
                call.function
            )));
        };
        let client = PeerClient { host: &host, masters, timeout };
        if is_runner {
            return Ok(client.call_runner(remote)?.into());
        }

        let mut values = Map::new();
        for returned in client.publish(target(&args)?, remote)? {
            let PeerReturn { minion, value, retcode, success } = returned;
            let value = if call.function == "publish.full_data" {
                json!({"ret": value, "retcode": retcode, "success": success})
            } else {
                value
            };
            values.insert(minion.to_string(), value);
        }
        values.sort_keys();
        Ok(Value::Object(values).into())
    }

    /// Fails if an argument of `call` contains a secret that this minion knows.
    fn refuse_secrets(&self, call: &Invocation) -> Result<(), FunctionError> {
        self.secrets.reload_if_changed(&mut None);
        let arguments = json!([call.arguments, call.keywords]);
        let mut masked = arguments.clone();
        self.secrets.mask_json(&mut masked);
        if masked == arguments {
            return Ok(());
        }
        Err(failed(format!(
            "cannot publish {}, because an argument contains a secret, which the job would show; \
             give the secret to the other minion with `saltern secret give`",
            call.function
        )))
    }
}

impl PeerClient<'_> {
    /// Runs `call` on the minions of `target`, and returns the results that arrive in time.
    fn publish(&self, target: Target, call: Invocation) -> Result<Vec<PeerReturn>, FunctionError> {
        let id = PeerCallId(draw(&SystemEntropy));
        let timeout_ms = cast::millis(self.timeout);
        let response =
            self.ask_when_free(&PeerRequest::Publish { id, target, call, timeout_ms })?;
        if response == PeerResponse::NoMatch {
            return Ok(Vec::new());
        }

        // The timeout begins now, so that a failover before the job does not use it up.
        let deadline = self.now() + self.timeout;
        let mut pause = POLL_FIRST;
        while self.now() < deadline {
            self.host.sleep(pause.min(deadline.saturating_sub(self.now())))?;
            if self.ask(PeerRequest::IsFinished(id))? == PeerResponse::Finished(true) {
                break;
            }
            pause = (pause * 2).min(POLL_MAX);
        }
        self.read_returns(id)
    }

    /// Reads all pages of the returns of the call `id`.
    fn read_returns(&self, id: PeerCallId) -> Result<Vec<PeerReturn>, FunctionError> {
        let mut all = Vec::new();
        let mut bytes = 0;
        let mut after = None;
        loop {
            let PeerResponse::Returns { returns, next } =
                self.ask(PeerRequest::Returns { id, after })?
            else {
                return Err(unexpected_response());
            };

            bytes += returns.iter().map(|each| each.value.to_string().len()).sum::<usize>();
            if bytes > RETURNS_BYTES_MAX {
                return Err(failed(format!(
                    "the returns of the peer call exceed the limit of {RETURNS_BYTES_MAX} bytes; \
                     narrow the target"
                )));
            }

            all.extend(returns);
            after = next;
            if after.is_none() {
                return Ok(all);
            }
        }
    }

    fn call_runner(&self, call: Invocation) -> Result<Value, FunctionError> {
        let PeerResponse::Value(value) = self.ask_when_free(&PeerRequest::Runner(call))? else {
            return Err(unexpected_response());
        };
        Ok(value)
    }

    /// Sends `request`, and repeats it for up to the timeout while this minion is at a limit.
    fn ask_when_free(&self, request: &PeerRequest) -> Result<PeerResponse, FunctionError> {
        let deadline = self.now() + self.timeout;
        loop {
            let response = self.ask(request.clone())?;
            let PeerResponse::Busy(reason) = response else { return Ok(response) };
            if self.now() >= deadline {
                return Err(failed(reason));
            }
            self.host.sleep(POLL_MAX)?;
        }
    }

    fn ask(&self, request: PeerRequest) -> Result<PeerResponse, FunctionError> {
        let response = self.masters.send_and_wait(Call::Peer(Box::new(request))).map_err(failed)?;
        let CallResponse::Peer(response) = response else { return Err(unexpected_response()) };
        Ok(response)
    }

    fn now(&self) -> Duration {
        self.host.context.clock.monotonic()
    }
}

fn unexpected_response() -> FunctionError {
    failed("the master sent an unexpected response to a peer call; this is a bug, please report it")
}

fn timeout(args: &Args) -> Result<Duration, ArgumentError> {
    let timeout = args.seconds("timeout")?.unwrap_or(TIMEOUT_DEFAULT);
    if cast::millis(timeout) <= TIMEOUT_MS_MAX {
        return Ok(timeout);
    }
    Err(ArgumentError(format!(
        "the timeout of a peer call is limited to {} seconds; specify less, and use `retry` on \
         the state",
        TIMEOUT_MS_MAX / 1000
    )))
}

/// Reads the target of a job, and refuses the arguments that choose where the job goes.
fn target(args: &Args) -> Result<Target, ArgumentError> {
    for (name, remedy) in [
        ("returner", "a minion cannot choose a returner, so use `event_return`"),
        ("via_master", "all masters share one state, so remove it"),
    ] {
        if args.text(name)?.is_some_and(|text| !text.is_empty()) {
            return Err(ArgumentError(format!("a peer call does not support {name}; {remedy}")));
        }
    }

    let kind = TargetKind::parse(args.text("tgt_type")?.as_deref().unwrap_or("glob"))
        .map_err(|error| ArgumentError(format!("invalid tgt_type: {error}")))?;
    let expression = if kind == TargetKind::List && args.get("tgt").is_some_and(Value::is_array) {
        args.texts("tgt")?.join(",")
    } else {
        args.required_text("tgt")?
    };
    Ok(Target::new(kind, expression))
}

/// Builds the call that the arguments `fun` and `arg` describe. `rule` decides how strings in `arg`
/// are parsed.
///
/// As in Salt, `arg` is one argument or a list of them.
fn remote_call(rule: WordRule, args: &Args, is_runner: bool) -> Result<Invocation, ArgumentError> {
    let function = args.required_text("fun")?;

    let items = match args.get("arg") {
        None => Vec::new(),
        Some(Value::Array(items)) => items.clone(),
        Some(Value::String(word)) if word.starts_with('[') => match value::from_word(word) {
            Ok(Value::Array(items)) => items,
            Ok(_) | Err(_) => vec![word.as_str().into()],
        },
        Some(other) => vec![other.clone()],
    };

    parse_call(rule, function, items, is_runner).map_err(|error| ArgumentError(error.to_string()))
}
