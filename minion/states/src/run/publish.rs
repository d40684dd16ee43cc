//! The functions `publish.*`, `saltutil.runner` and `saltutil.wheel`, with which this minion calls
//! other minions and runners.
//!
//! **Invariants.** A call draws one id, and every request for it carries that id. The call
//! therefore opens one job, even if the agent restarts or the master fails meanwhile. No secret of
//! this minion becomes an argument, because a job's arguments are stored and shown.

use super::engine::{RunContext, failed};
use crate::masters::Masters;
use saltern_modules::{Args, ArgumentError, FunctionError, FunctionResult, Host, HostMut};
use saltern_sls::SALT_WORDS;
use saltern_sls::master_calls::InnerCall;
use saltern_system::clock::SystemEntropy;
use saltern_wire::function::Invocation;
use saltern_wire::io::draw;
use saltern_wire::peer::{
    PeerCallId, PeerRequest, PeerResponse, PeerReturn, RETURNS_BYTES_MAX, TIMEOUT_MS_MAX,
    remote_call, target_of, without_ssh_keywords,
};
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::target::Target;
use saltern_wire::{Map, Value, cast, catalog};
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

/// The result of a call that the masters have answered. The error is the reason why `peer` or
/// `peer_run` does not allow the call.
type Permitted<T> = Result<T, String>;

impl RunContext {
    /// Runs `publish.publish`, `publish.full_data` or `publish.runner`. As in Salt, the result is
    /// empty if `peer` or `peer_run` does not allow the call.
    ///
    /// Fails if an argument is invalid, if the masters refuse the call for another reason, or if
    /// none responds.
    pub(super) fn call_publish_function(&self, call: &Invocation) -> FunctionResult {
        let is_over_ssh = self.is_over_ssh();
        let keywords =
            if is_over_ssh { without_ssh_keywords(&call.keywords)? } else { call.keywords.clone() };
        let parameters = catalog::parameters_of(&call.function).unwrap_or_default();
        let args = Args::bind(parameters, &call.arguments, &keywords)?;
        let is_runner = call.function == "publish.runner";
        let timeout = timeout(&args)?;

        // Parsing the arguments as Salt does is safe here: the guard has already refused untrusted
        // text whose meaning this parsing would change.
        let remote = remote_call(SALT_WORDS, &args, is_runner)?;
        self.refuse_secrets(&remote)?;

        let host = self.host();
        let client = self.peer_client(host.as_deref(), call, timeout)?;
        if is_runner {
            let answer = client.call_runner(&PeerRequest::Runner(remote))?;
            return Ok(answer.unwrap_or_else(|reason| self.note_denial(call, &reason)).into());
        }
        let returns = match client.publish(target(&args)?, remote)? {
            Ok(returns) => returns,
            Err(reason) => return Ok(self.note_denial(call, &reason).into()),
        };

        let mut values = Map::new();
        for returned in returns {
            let minion = returned.minion.to_string();
            values.insert(minion, returned.into_value(&call.function, is_over_ssh));
        }
        values.sort_keys();
        Ok(Value::Object(values).into())
    }

    /// Runs `saltutil.runner` or `saltutil.wheel` on the masters.
    ///
    /// Fails if an argument is invalid, if the masters refuse the call, or if none responds.
    pub(super) fn call_runner_function(&self, call: &Invocation) -> FunctionResult {
        let inner =
            InnerCall::of(call.clone()).map_err(|error| ArgumentError(error.to_string()))?;

        let RunnerCall { function, arguments, keywords, .. } =
            inner.parsed().map_err(|error| ArgumentError(error.to_string()))?;
        let remote = Invocation { function, arguments, keywords };
        self.refuse_secrets(&remote)?;

        let request = match inner.call.client {
            Client::Runner => PeerRequest::Runner(remote),
            Client::Wheel => PeerRequest::Wheel(remote),
        };
        let host = self.host();
        let client = self.peer_client(host.as_deref(), call, TIMEOUT_DEFAULT)?;
        let value = client.call_runner(&request)?.map_err(failed)?;
        Ok(inner.wrap(value).into())
    }

    /// Returns the connection for `call`, or fails if the run has no masters.
    fn peer_client<'a>(
        &'a self,
        host: Option<&'a HostMut>,
        call: &Invocation,
        timeout: Duration,
    ) -> Result<PeerClient<'a>, FunctionError> {
        let (Some(host), Some(masters)) = (host, self.templates.masters.as_deref()) else {
            return Err(failed(format!(
                "{} needs the masters, but this call has none; run it on a connected minion, \
                 without --local",
                call.function
            )));
        };
        Ok(PeerClient { host, masters, timeout })
    }

    /// Warns that the masters have denied `call` for `reason`, and returns Salt's result for that.
    fn note_denial(&self, call: &Invocation, reason: &str) -> Value {
        self.notes.warn(format!("{} has returned an empty result: {reason}", call.function));
        self.has_denied_publish.set(true);
        json!({})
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
    fn publish(
        &self,
        target: Target,
        call: Invocation,
    ) -> Result<Permitted<Vec<PeerReturn>>, FunctionError> {
        let id = PeerCallId(draw(&SystemEntropy));
        let timeout_ms = cast::millis(self.timeout);
        let response =
            self.ask_when_free(&PeerRequest::Publish { id, target, call, timeout_ms })?;
        if response == PeerResponse::NoMatch {
            return Ok(Ok(Vec::new()));
        }
        if let PeerResponse::Denied(reason) = response {
            return Ok(Err(reason));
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
        self.read_returns(id).map(Ok)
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

    /// Sends `request`, which calls a runner or a wheel function, and returns the value.
    fn call_runner(&self, request: &PeerRequest) -> Result<Permitted<Value>, FunctionError> {
        let response = self.ask_when_free(request)?;
        if let PeerResponse::Denied(reason) = response {
            return Ok(Err(reason));
        }
        let PeerResponse::Value(value) = response else { return Err(unexpected_response()) };
        Ok(Ok(value))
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

    target_of(args)
}
