//! Turns one mapping of a request, which Salt calls a lowstate, into a job or a runner call.
//!
//! Salt ignores options that it does not know. They are refused here, because a job that lacks an
//! option such as `test` could do harm. This module does no I/O.

use crate::body::into_list;
use crate::reply::Failure;
use axum::http::StatusCode;
use saltern_api_types::SubmitJobRequest;
use saltern_api_types::login::LoginRequest;
use saltern_config::salt_api::SaltClient;
use saltern_wire::batch::Batch;
use saltern_wire::function::Invocation;
use saltern_wire::lowstate::{add_all, take_arguments, take_count, take_target, text_of};
use saltern_wire::runner::catalog::Runner;
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::value::from_word;
use saltern_wire::{Map, Value, cast, catalog, returner};
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;

/// The maximum number of items in `arg`. Finding the keywords among them takes quadratic time.
const ARGUMENTS_MAX: usize = 1000;

/// The longest `timeout` or `batch_wait`, as on the command line.
const WAIT_MAX: Duration = Duration::from_secs(86_400);

/// Salt's default for the `batch` of `local_batch`.
const BATCH_DEFAULT: &str = "10%";

/// Salt's default for the `subset` of `local_subset`.
const SUBSET_DEFAULT: u32 = 3;

/// One command of a request.
pub(crate) struct Command {
    /// The command's own credentials, which take precedence over the request's header.
    pub credentials: Option<Credentials>,
    pub action: Action,
    pub mode: Mode,
}

/// The proof of a caller's identity.
pub(crate) enum Credentials {
    Token(String),
    Password(LoginRequest),
}

/// The work that a command asks for.
pub(crate) enum Action {
    Job(Box<SubmitJobRequest>),
    Runner(RunnerCall),
}

/// The way in which a command is awaited and reported.
#[derive(Clone, Copy)]
pub(crate) struct Mode {
    pub client: SaltClient,
    /// The time to wait, or `None` for the client's default. The asynchronous clients do not wait.
    pub timeout: Option<Duration>,
    /// Whether the result includes details such as the job id.
    pub full_return: bool,
}

impl Command {
    /// Parses `options`, which come from URL-encoded fields if `is_form`.
    ///
    /// Fails if an option is missing, invalid or unknown, or if the client is not `enabled`.
    pub fn parse(mut options: Map, is_form: bool, enabled: &[SaltClient]) -> Result<Self, Failure> {
        let credentials = take_credentials(&mut options)?;
        let mode = Mode {
            client: take_client(&mut options, enabled)?,
            timeout: take_seconds(&mut options, "timeout")?.filter(|timeout| !timeout.is_zero()),
            full_return: take_flag(&mut options, "full_return")?,
        };
        let call = take_call(&mut options)?;

        let action = match mode.client {
            SaltClient::Local
            | SaltClient::LocalAsync
            | SaltClient::LocalBatch
            | SaltClient::LocalSubset => job(mode.client, call, options, is_form)?,
            SaltClient::Runner | SaltClient::RunnerAsync => runner(Client::Runner, call, options)?,
            SaltClient::Wheel | SaltClient::WheelAsync => runner(Client::Wheel, call, options)?,
        };
        Ok(Self { credentials, action, mode })
    }
}

/// Parses the body of `/login` or `/token`. Fails unless it is one mapping with only a password.
pub(crate) fn parse_login(mappings: Vec<Map>) -> Result<LoginRequest, Failure> {
    let Ok([mut options]) = <[Map; 1]>::try_from(mappings) else {
        return Err(Failure::invalid("a request can sign in only one user; send one mapping"));
    };
    let request = take_password(&mut options)?;
    refuse_unknown(&options)?;
    Ok(request)
}

fn take_credentials(options: &mut Map) -> Result<Option<Credentials>, Failure> {
    let has_password =
        ["eauth", "username", "password"].iter().any(|name| options.contains_key(*name));
    match take_text(options, "token") {
        // An unused password must not become an argument of a runner.
        Some(_) if has_password => Err(Failure::invalid(
            "the command has two kinds of credentials; send either a token or a password",
        )),
        None if has_password => Ok(Some(Credentials::Password(take_password(options)?))),
        token => Ok(token.map(Credentials::Token)),
    }
}

fn take_password(options: &mut Map) -> Result<LoginRequest, Failure> {
    let status = StatusCode::UNAUTHORIZED;
    let fields = ["eauth", "username", "password"].map(|name| take_text(options, name));
    let [Some(eauth), Some(user), Some(password)] = fields else {
        let message = "the credentials are incomplete; send eauth, username and password";
        return Err(Failure::new(status, message));
    };

    let provider = eauth.parse().map_err(|error| Failure::new(status, error))?;
    Ok(LoginRequest { provider, user, password: password.into() })
}

fn take_client(options: &mut Map, enabled: &[SaltClient]) -> Result<SaltClient, Failure> {
    let name = options.shift_remove("client").unwrap_or_default();
    let remedy = match SaltClient::deserialize(&name) {
        Ok(client) if enabled.contains(&client) => return Ok(client),
        Ok(_) => "add it to `salt_api.clients` in the master's configuration".into(),
        Err(_) if name == "ssh" => "make the hosts minions with `saltern ssh attach`".into(),
        Err(_) => format!("set `client` to one of {}", json!(enabled)),
    };
    Err(Failure::invalid(format!("the client {name} is not available; {remedy}")))
}

/// Takes `fun`, `arg` and `kwarg`.
fn take_call(options: &mut Map) -> Result<Invocation, Failure> {
    let Some(Value::String(function)) = options.shift_remove("fun") else {
        return Err(Failure::invalid("`fun` is missing or not a string; name one function in it"));
    };

    if let Some(arguments) = options.get_mut("arg") {
        let items = into_list(arguments.take());
        if items.len() > ARGUMENTS_MAX {
            return Err(Failure::invalid(format!(
                "`arg` has more than {ARGUMENTS_MAX} items; pass them as one list"
            )));
        }
        *arguments = items.into();
    }
    if let Some(keywords) = options.get_mut("kwarg")
        && let Some(text) = keywords.as_str()
    {
        *keywords = from_word(text).map_err(Failure::invalid)?;
    }
    Ok(take_arguments(&function, options)?)
}

fn job(
    client: SaltClient,
    mut call: Invocation,
    mut options: Map,
    is_form: bool,
) -> Result<Action, Failure> {
    // A form has only strings, so its arguments are read like those of a command line.
    let written = if is_form {
        let words: Vec<String> = call.arguments.iter().map(text_of).collect();
        let parsed = Invocation::from_words(&call.function, &words).map_err(Failure::invalid)?;
        call.arguments = parsed.arguments;
        parsed.keywords
    } else {
        call.take_written_keywords().map_err(Failure::invalid)?
    };
    add_all(&mut call.keywords, written)?;

    // pepper's library still uses the former name of `tgt_type`.
    let former = options.shift_remove("expr_form").map(|kind| ("tgt_type".to_owned(), kind));
    add_all(&mut options, former)?;

    let subset_default = (client == SaltClient::LocalSubset).then_some(SUBSET_DEFAULT);
    let returners = options.shift_remove("ret").filter(|names| names != "").unwrap_or_default();
    let request = SubmitJobRequest {
        arguments: call.arguments,
        keywords: call.keywords,
        batch: take_batch(client, &mut options)?,
        subset: take_count(&mut options, "subset")?.or(subset_default),
        returners: returner::parse_names(&returners).map_err(Failure::invalid)?,
        ..SubmitJobRequest::from_words(take_target(&mut options)?, &call.function, Vec::new())
    };

    refuse_unknown(&options)?;
    Ok(Action::Job(Box::new(request)))
}

fn take_batch(client: SaltClient, options: &mut Map) -> Result<Option<Batch>, Failure> {
    let default = (client == SaltClient::LocalBatch).then(|| BATCH_DEFAULT.to_owned());
    let Some(size) = take_text(options, "batch").or(default) else { return Ok(None) };
    Ok(Some(Batch {
        size: size.parse().map_err(Failure::invalid)?,
        wait_ms: take_seconds(options, "batch_wait")?.map_or(0, cast::millis),
        failhard: take_flag(options, "failhard")?,
        minions_min: 0,
    }))
}

/// Builds a runner call, whose remaining `options` are keyword arguments. As in Salt, the strings
/// in `arg` are read like those of a command line.
fn runner(client: Client, call: Invocation, mut options: Map) -> Result<Action, Failure> {
    let Invocation { function, arguments, mut keywords } = call;

    // An argument that is not a string keeps its position as an empty word.
    let word_of = |argument: &Value| argument.as_str().unwrap_or_default().to_owned();
    let words: Vec<String> = arguments.iter().map(word_of).collect();
    let mut parsed = RunnerCall::from_words(&function, &words).map_err(Failure::invalid)?;
    let is_keyword = |word: &str| {
        word.split_once('=').is_some_and(|(name, _)| parsed.keywords.contains_key(name))
    };
    let positional = arguments.into_iter().filter(|value| !value.as_str().is_some_and(is_keyword));
    for (slot, argument) in parsed.arguments.iter_mut().zip(positional) {
        if !argument.is_string() {
            *slot = argument;
        }
    }

    // Forms and pepper send booleans and numbers as strings.
    let parameters = Runner::find(&function).map_or(&[][..], |runner| runner.parameters);
    for (name, value) in &mut options {
        if catalog::by_name(parameters, name)
            .is_some_and(|each| each.is_single() && !each.takes_text)
            && let Some(Ok(scalar @ (Value::Bool(_) | Value::Number(_)))) =
                value.as_str().map(from_word)
        {
            *value = scalar;
        }
    }

    // SaltGUI passes its target to every wheel function, even to one that always covers all keys.
    if client == Client::Wheel && parameters.is_empty() {
        options.retain(|name, value| name != "match" || value != "*");
    }

    add_all(&mut keywords, parsed.keywords)?;
    add_all(&mut keywords, options)?;
    Ok(Action::Runner(RunnerCall { client, function, arguments: parsed.arguments, keywords }))
}

/// Fails if any of the `options` is left.
fn refuse_unknown(options: &Map) -> Result<(), Failure> {
    let Some(option) = options.keys().next() else { return Ok(()) };
    let remedy = match option.as_str() {
        "ret_config" | "ret_kwargs" => "define a second returner, and name it with `ret`",
        "batch_wait" | "failhard" => "set `batch` as well",
        "token_expire" => "set it in the access rules",
        _ => "remove it, or move it to `kwarg` if it is an argument of the function",
    };
    Err(Failure::invalid(format!("the option {option:?} is not supported here; {remedy}")))
}

fn take_text(options: &mut Map, name: &str) -> Option<String> {
    options.shift_remove(name).as_ref().map(text_of)
}

fn take_flag(options: &mut Map, name: &str) -> Result<bool, Failure> {
    match take_text(options, name).as_deref() {
        Some("true" | "True" | "1") => Ok(true),
        Some("false" | "False" | "0") | None => Ok(false),
        Some(text) => Err(Failure::invalid(format!("invalid {name} {text:?}; use true or false"))),
    }
}

fn take_seconds(options: &mut Map, name: &str) -> Result<Option<Duration>, Failure> {
    let Some(text) = take_text(options, name) else { return Ok(None) };
    let duration = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    duration.filter(|duration| *duration <= WAIT_MAX).map(Some).ok_or_else(|| {
        let seconds = WAIT_MAX.as_secs();
        Failure::invalid(format!(
            "invalid {name} {text:?}; use a number of seconds up to {seconds}"
        ))
    })
}
