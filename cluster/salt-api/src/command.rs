//! Turns one mapping of a request, which Salt calls a lowstate, into a job or a runner call.
//!
//! As in Salt, an unknown option is ignored, but with a warning. It is refused if that could do
//! harm, as it could to run a job without its `test`. This module does no I/O.

use crate::body::into_list;
use crate::reply::Failure;
use axum::http::StatusCode;
use saltern_api_types::SubmitJobRequest;
use saltern_api_types::login::LoginRequest;
use saltern_config::salt_api::SaltClient;
use saltern_sls::SALT_WORDS;
use saltern_wire::batch::Batch;
use saltern_wire::function::Invocation;
use saltern_wire::lowstate::{
    add_all, check_argument_count, take_arguments, take_count, take_target, text_of,
};
use saltern_wire::runner::catalog::{Runner, Work};
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::value::from_word;
use saltern_wire::{Map, Value, cast, catalog, returner};
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;

/// The job options that Salt obeys, and that are therefore refused if the parser has not used them.
const OBEYED_BY_SALT: &[&str] = &[
    "batch_wait",
    "executor_opts",
    "failhard",
    "jid",
    "metadata",
    "module_executors",
    "raw",
    "ret_config",
    "ret_kwargs",
    "start_event",
];

/// The keyword arguments that change what a state run does. Even a function that is not built in
/// may take them.
const STATE_OPTIONS: &[&str] = &["exclude", "mock", "pillar", "pillarenv", "saltenv", "test"];

/// The prefixes of misspelled options, such as `kwargs`, `arg[]` or `batch_size`. If such an option
/// were ignored, a job would lose its arguments, run on other minions, or run on all of them at
/// once.
const MISSPELLED_PREFIXES: &[&str] = &["arg", "batch", "kwarg", "tgt"];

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
    /// One warning for each option that was ignored.
    pub warnings: Vec<String>,
}

/// The properties of a request that apply to all of its commands.
#[derive(Clone, Copy)]
pub(crate) struct Envelope {
    /// Whether the options come from URL-encoded fields.
    pub is_form: bool,
    /// Whether the request has a token in its header.
    pub has_token: bool,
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
    /// Parses `options`.
    ///
    /// Fails if the client is not `enabled`, if there are no credentials, or if an option is
    /// missing, invalid or unsafe to ignore. As in Salt, they are checked in this order.
    pub fn parse(
        mut options: Map,
        envelope: Envelope,
        enabled: &[SaltClient],
    ) -> Result<Self, Failure> {
        let client = take_client(&mut options, enabled)?;
        let credentials = take_credentials(&mut options)?;
        if credentials.is_none() && !envelope.has_token {
            let message = "the command has no credentials; send eauth, username and password, or \
                           the token from POST /login in X-Auth-Token";
            return Err(Failure::new(StatusCode::UNAUTHORIZED, message));
        }

        let mode = Mode {
            client,
            timeout: take_seconds(&mut options, "timeout")?.filter(|timeout| !timeout.is_zero()),
            full_return: take_flag(&mut options, "full_return")?,
        };
        let call = take_call(&mut options)?;

        let (action, ignored) = match client {
            SaltClient::Local
            | SaltClient::LocalAsync
            | SaltClient::LocalBatch
            | SaltClient::LocalSubset => job(client, call, options, envelope.is_form)?,
            SaltClient::Runner | SaltClient::RunnerAsync => runner(Client::Runner, call, options)?,
            SaltClient::Wheel | SaltClient::WheelAsync => runner(Client::Wheel, call, options)?,
        };
        Ok(Self { credentials, action, mode, warnings: warnings_for(&ignored) })
    }
}

/// Parses the body of `/login` or `/token`, and returns it with a warning for each further field.
/// Fails unless it is one mapping with a password.
pub(crate) fn parse_login(mappings: Vec<Map>) -> Result<(LoginRequest, Vec<String>), Failure> {
    let Ok([mut options]) = <[Map; 1]>::try_from(mappings) else {
        return Err(Failure::invalid("a request can sign in only one user; send one mapping"));
    };
    let request = take_password(&mut options)?;
    Ok((request, warnings_for(&options)))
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
        Ok(_) => {
            return Err(Failure::invalid(format!(
                "Client disabled: '{}'. Add to 'netapi_enable_clients' master config option to \
                 enable. In Saltern, that option is `salt_api.clients`",
                name.as_str().unwrap_or_default()
            )));
        }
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
        check_argument_count(&items)?;
        *arguments = items.into();
    }
    if let Some(keywords) = options.get_mut("kwarg")
        && let Some(text) = keywords.as_str()
    {
        *keywords = from_word(text).map_err(Failure::invalid)?;
    }
    Ok(take_arguments(&function, options)?)
}

/// Builds a job, and returns it with the `options` that it ignores.
fn job(
    client: SaltClient,
    mut call: Invocation,
    mut options: Map,
    is_form: bool,
) -> Result<(Action, Map), Failure> {
    // A form has only strings, so its arguments are read like those of a command line.
    let written = if is_form {
        let parsed = Invocation::read(SALT_WORDS, &call.function, &call.arguments)
            .map_err(Failure::invalid)?;
        call.arguments = parsed.arguments;
        parsed.keywords
    } else {
        call.take_written_keywords(SALT_WORDS).map_err(Failure::invalid)?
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

    check_ignorable(&options, &request.function)?;
    Ok((Action::Job(Box::new(request)), options))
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
/// in `arg` are read like those of a command line. Returns it with the `options` that it ignores.
fn runner(client: Client, call: Invocation, mut options: Map) -> Result<(Action, Map), Failure> {
    let Invocation { function, arguments, mut keywords } = call;
    let parsed = RunnerCall::read(SALT_WORDS, &function, &arguments).map_err(Failure::invalid)?;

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
    let (known, mut unknown): (Map, Map) =
        options.into_iter().partition(|(name, _)| catalog::by_name(parameters, name).is_some());
    add_all(&mut keywords, known)?;
    let mut call = RunnerCall { client, function, arguments: parsed.arguments, keywords };

    // A function that changes something gets the unknown options too, and refuses them by name.
    if !Work::of(&call).is_some_and(Work::only_reads) {
        add_all(&mut call.keywords, std::mem::take(&mut unknown))?;
    }
    Ok((Action::Runner(call), unknown))
}

/// Fails if ignoring one of the `options` could change what a job that runs `function` does.
fn check_ignorable(options: &Map, function: &str) -> Result<(), Failure> {
    let parameters = catalog::find(function).map_or(&[][..], |entry| entry.parameters);
    let is_misspelled =
        |name: &str| MISSPELLED_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    let matters = |name: &&str| {
        OBEYED_BY_SALT.contains(name)
            || STATE_OPTIONS.contains(name)
            || is_misspelled(name)
            || catalog::by_name(parameters, name).is_some()
    };
    let Some(option) = options.keys().map(String::as_str).find(matters) else { return Ok(()) };

    let remedy = match option {
        "ret_config" | "ret_kwargs" => "define a second returner, and name it with `ret`",
        "batch_wait" | "failhard" => "set `batch` as well",
        _ if is_misspelled(option) => "use `arg`, `kwarg`, `batch`, `tgt` or `tgt_type`",
        _ => "remove it, or move it to `kwarg` if it is an argument of the function",
    };
    Err(Failure::invalid(format!("the option {option:?} is not supported here; {remedy}")))
}

/// Returns a warning for each of the `ignored` options. It leaves out the value, which may be a
/// secret.
fn warnings_for(ignored: &Map) -> Vec<String> {
    let warning = |name: &String| {
        let remedy = match name.as_str() {
            "service" => "the master's configuration selects the PAM service",
            "token_expire" => "set it in the access rules",
            _ => "remove it, or check its spelling",
        };
        format!("the option {name:?} was ignored; {remedy}")
    };
    ignored.keys().map(warning).collect()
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
