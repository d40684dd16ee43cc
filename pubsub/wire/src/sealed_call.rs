//! Decides which arguments of a call are sensitive, and seals them (ADR 121).
//!
//! | call | sealed |
//! |---|---|
//! | a job | `pillar`, also in the `job_kwargs` of a schedule for a minion |
//! | `state.high` with a `pillar` | also its states, into which an orchestration may print it |
//! | a runner | `pillar` |
//! | `http.query` | a URL that has more than a host, and all but its harmless options |
//!
//! Most pillar arguments are versions and names, which a plan must show. A minion therefore
//! searches its output only for the values that [`credentials`] returns.

use crate::access::{Grant, masked_url, match_sealed};
use crate::automation::catalog::Runner;
use crate::automation::reaction::Request;
use crate::automation::runner::RunnerCall;
use crate::automation::{Definition, DefinitionKind};
use crate::catalog::{self, Parameter};
use crate::function::Invocation;
use crate::pillar::MARKS_KEY;
use crate::sensitive::{self, SealingKeys, Sensitive, SensitiveError};
use crate::value::MASK;
use crate::{Map, Value};

/// The name of the parameter whose value is merged over a pillar.
const PILLAR: &str = "pillar";

/// The function with which an orchestration runs one of its states on a minion.
const STATE_HIGH: &str = "state.high";

/// The beginning of every mask.
const MASK_START: &str = "(secret";

/// The beginning of the mask of a saved command's pillar. The name and `)` follow.
const SAVED_MASK_START: &str = "(secret of ";

/// The keywords of `http.query` that are not sealed. Any other may hold a password or a token.
const PUBLIC_HTTP_KEYWORDS: [&str; 10] = [
    "method",
    "username",
    "status",
    "headers",
    "text",
    "decode",
    "decode_type",
    "raise_error",
    "verify_ssl",
    "timeout",
];

/// The parts of a pillar key that mark everything below it as a credential. Keys are compared in
/// lower case, and without `_` and `-`.
const CREDENTIAL_WORDS: [&str; 8] =
    ["password", "passwd", "passphrase", "secret", "token", "credential", "privatekey", "apikey"];

/// Fails if a caller's arguments contain a sealed value, which only a master may make.
pub fn refuse_sealed(arguments: &[Value], keywords: &Map) -> Result<(), SensitiveError> {
    if sensitive::is_among(arguments, keywords) {
        return Err(SensitiveError::AlreadySealed);
    }
    Ok(())
}

/// Seals the sensitive arguments of a job's `call`. `regexes` are the argument patterns in the
/// permissions of its caller.
///
/// Fails if an argument is already sealed or masked, or if there is no key.
pub fn seal_job_call(
    call: &mut Invocation,
    regexes: &[String],
    keys: &dyn SealingKeys,
) -> Result<(), SensitiveError> {
    refuse_sealed(&call.arguments, &call.keywords)?;
    let seal = |value: &Value, matched: &Value| -> Result<Value, SensitiveError> {
        Ok(match_sealed(Sensitive::seal(value, keys)?, matched, regexes).to_argument())
    };

    let mut has_pillar = false;
    for pillar in pillars(&call.function, &mut call.arguments, &mut call.keywords) {
        if needs_sealing(pillar)? {
            *pillar = seal(pillar, &without_marks(pillar))?;
            has_pillar = true;
        }
    }

    if has_pillar
        && call.function == STATE_HIGH
        && let Some(states) = call.arguments.first_mut()
    {
        *states = seal(states, states)?;
    }
    Ok(())
}

/// Seals the sensitive arguments of a runner `call`, whose caller has the permissions `grant`.
///
/// Fails if an argument is already sealed or masked, or if there is no key.
pub fn seal_runner_call(
    call: &mut RunnerCall,
    grant: &Grant,
    keys: &dyn SealingKeys,
) -> Result<(), SensitiveError> {
    let RunnerCall { function, arguments, keywords, .. } = call;
    refuse_sealed(arguments, keywords)?;

    if function != "http.query" {
        let parameters = Runner::find(function).map(|runner| runner.parameters);
        for pillar in passed_as_pillar(parameters.unwrap_or_default(), arguments, keywords) {
            if needs_sealing(pillar)? {
                *pillar = Sensitive::seal(pillar, keys)?.to_argument();
            }
        }
        return Ok(());
    }

    for url in arguments.iter_mut().chain(keywords.get_mut("url")) {
        if let Some(text) = url.as_str()
            && let Some(sealed) = seal_url(text, grant, keys)?
        {
            *url = sealed.to_argument();
        }
    }
    for (name, value) in keywords {
        if name != "url" && !PUBLIC_HTTP_KEYWORDS.contains(&name.as_str()) {
            *value = Sensitive::seal(value, keys)?.to_argument();
        }
    }
    Ok(())
}

/// Seals `url` for a caller with the permissions `grant`. Returns `None` if the URL has no user
/// information, path or query, and so no place for a password.
///
/// Fails if there is no key.
pub fn seal_url(
    url: &str,
    grant: &Grant,
    keys: &dyn SealingKeys,
) -> Result<Option<Sensitive>, SensitiveError> {
    let shown = masked_url(url);
    if shown == url {
        return Ok(None);
    }

    let sealed = Sensitive::seal(&url.into(), keys)?;
    Ok(Some(sealed.shown_as(shown).matching(grant.url_prefixes_of(url))))
}

/// Seals the sensitive arguments of `definition`, if it is a schedule.
///
/// Fails if an argument is already sealed or masked, or if there is no key.
pub fn seal_definition(
    definition: &mut Definition,
    keys: &dyn SealingKeys,
) -> Result<(), SensitiveError> {
    let DefinitionKind::Schedule(schedule) = &mut definition.kind else { return Ok(()) };

    match &mut schedule.request {
        Request::Runner(call) => seal_runner_call(call, &definition.grant, keys),
        Request::Job(job) => {
            let mut call = Invocation {
                function: job.function.clone(),
                arguments: job.arguments.clone(),
                keywords: job.keywords.clone(),
            };

            // Each run seals the arguments again, and only then are patterns matched.
            seal_job_call(&mut call, &[], keys)?;
            job.arguments = call.arguments;
            job.keywords = call.keywords;
            Ok(())
        }
    }
}

/// Seals the pillar of `call`, which is to be saved as the command `name`. Its mask names the
/// command, so that a client can pass the mask back to run it.
///
/// Fails if an argument is already sealed or masked, or if there is no key.
pub fn seal_saved_call(
    call: &mut Invocation,
    name: &str,
    keys: &dyn SealingKeys,
) -> Result<(), SensitiveError> {
    refuse_sealed(&call.arguments, &call.keywords)?;

    for pillar in pillars(&call.function, &mut call.arguments, &mut call.keywords) {
        if needs_sealing(pillar)? {
            let sealed = Sensitive::seal(pillar, keys)?;
            *pillar = sealed.shown_as(format!("{SAVED_MASK_START}{name})")).to_argument();
        }
    }
    Ok(())
}

/// Returns the name of the saved command whose mask `pillar` is, or `None` for any other value.
pub fn saved_command_of(pillar: &Value) -> Option<&str> {
    pillar.as_str()?.strip_prefix(SAVED_MASK_START)?.strip_suffix(')')
}

/// Masks the pillar of `call`, which a minion has reported and which is only shown.
pub fn mask_reported_call(call: &mut Invocation) {
    sensitive::mask(&mut call.arguments, &mut call.keywords);

    for pillar in pillars(&call.function, &mut call.arguments, &mut call.keywords) {
        if needs_sealing(pillar) == Ok(true) {
            *pillar = MASK.into();
        }
    }

    // Stock `salt-call` reports its arguments as they were typed.
    for word in &mut call.arguments {
        if word.as_str().is_some_and(|word| word.starts_with("pillar=")) {
            *word = format!("{PILLAR}={MASK}").into();
        }
    }
}

/// Returns the arguments that a call of the execution function `function` passes as a pillar.
pub fn pillars<'a>(
    function: &str,
    arguments: &'a mut [Value],
    keywords: &'a mut Map,
) -> Vec<&'a mut Value> {
    if matches!(function, "schedule.add" | "schedule.modify") {
        let scheduled = keywords.get_mut("job_kwargs");
        return Vec::from_iter(scheduled.and_then(|keywords| keywords.get_mut(PILLAR)));
    }

    // A function that is not built in may take any keyword.
    match catalog::find(function) {
        Some(entry) if !entry.has_parameter(PILLAR) => Vec::new(),
        Some(entry) => passed_as_pillar(entry.parameters, arguments, keywords),
        None => passed_as_pillar(&[], arguments, keywords),
    }
}

/// Returns the values in the pillar of the opened `call` whose keys mark them as credentials. A
/// minion masks them like secrets.
pub fn credentials(call: &Invocation) -> Vec<String> {
    let Invocation { function, mut arguments, mut keywords } = call.clone();

    let mut texts = Vec::new();
    for pillar in pillars(&function, &mut arguments, &mut keywords) {
        add_credentials(pillar, &mut texts);
    }
    texts
}

/// Returns the values that are masked in the return of the opened `call`, but in no later one. The
/// names of the states of `state.high` are sealed, and its return must not repeat their pillar.
pub fn hidden_in_return(call: &Invocation) -> Vec<String> {
    let pillar = call.keywords.get(PILLAR).filter(|_| call.function == STATE_HIGH);
    pillar.map(texts_of).unwrap_or_default()
}

/// Returns the strings and numbers within `value` as text. The keys of mappings and the marks of
/// foreign values are not included.
pub fn texts_of(value: &Value) -> Vec<String> {
    match value {
        Value::Null | Value::Bool(_) => Vec::new(),
        Value::Number(number) => vec![number.to_string()],
        Value::String(text) => vec![text.clone()],
        Value::Array(items) => items.iter().flat_map(texts_of).collect(),
        Value::Object(map) => texts_of_map(map),
    }
}

/// Does the same as [`texts_of`] for a mapping.
pub fn texts_of_map(map: &Map) -> Vec<String> {
    let data = map.iter().filter(|(key, _)| key.as_str() != MARKS_KEY);
    data.flat_map(|(_, value)| texts_of(value)).collect()
}

/// Returns `pillar` as a pattern sees it. Anything but a mapping of texts stays under the key of
/// the marks, because merging it would erase the marks of the minion's own pillar.
fn without_marks(pillar: &Value) -> Value {
    let marks = pillar.get(MARKS_KEY).and_then(Value::as_object);
    let has_marks = marks.is_some_and(|marks| marks.values().all(Value::is_string));

    let mut data = pillar.clone();
    if has_marks && let Some(map) = data.as_object_mut() {
        map.shift_remove(MARKS_KEY);
    }
    data
}

/// Returns the arguments for the parameter `pillar`, by position and by name.
fn passed_as_pillar<'a>(
    parameters: &[Parameter],
    arguments: &'a mut [Value],
    keywords: &'a mut Map,
) -> Vec<&'a mut Value> {
    let mut positional = parameters.iter().take_while(|parameter| parameter.is_single());
    let position = positional.position(|parameter| parameter.name == PILLAR);

    let by_position = position.and_then(|position| arguments.get_mut(position));
    by_position.into_iter().chain(keywords.get_mut(PILLAR)).collect()
}

/// Returns whether `pillar` has data. A mapping with a typing error arrives as a string.
///
/// Fails if `pillar` is a mask, which a client has copied from an earlier job.
fn needs_sealing(pillar: &Value) -> Result<bool, SensitiveError> {
    match pillar {
        Value::String(text) if text.starts_with(MASK_START) => Err(SensitiveError::Masked),
        Value::String(text) => Ok(text.starts_with('{')),
        Value::Object(map) => Ok(!map.is_empty()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) => Ok(false),
    }
}

/// Adds the texts within `value` that are below a key with one of [`CREDENTIAL_WORDS`].
fn add_credentials(value: &Value, texts: &mut Vec<String>) {
    for item in value.as_array().into_iter().flatten() {
        add_credentials(item, texts);
    }

    for (key, item) in value.as_object().into_iter().flatten() {
        let key = key.to_ascii_lowercase().replace(['_', '-'], "");
        if CREDENTIAL_WORDS.iter().any(|word| key.contains(word)) {
            texts.extend(texts_of(item));
        } else {
            add_credentials(item, texts);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{CallPattern, Role};
    use crate::excerpt::DescribedCall;
    use crate::plan::deployment_scope;
    use crate::sensitive::FixedKey;
    use crate::target::Budget;
    use serde_json::json;
    use zeroize::Zeroizing;

    fn key() -> FixedKey {
        FixedKey(Zeroizing::new([1; 32]))
    }

    fn call(function: &str, arguments: &Value, keywords: &Value) -> Invocation {
        let call = json!({ "function": function, "arguments": arguments, "keywords": keywords });
        serde_json::from_value(call).unwrap()
    }

    /// Returns a sealed call of `function` with `pillar`, for a caller with the pattern `regex`.
    fn sealed(function: &str, pillar: &Value, regex: &str) -> Invocation {
        let mut call = call(function, &json!([]), &json!({ "pillar": pillar }));
        seal_job_call(&mut call, &[regex.to_owned()], &key()).unwrap();
        call
    }

    #[test]
    fn a_pillar_is_sealed_wherever_a_job_passes_it() {
        let pillar = json!({ "a": "Zebra7Quartz" });
        let parameters = catalog::parameters_of("state.apply").unwrap();
        let position = parameters.iter().position(|each| each.name == PILLAR).unwrap();
        let mut positional = vec![Value::Null; position];
        positional.push(pillar.clone());

        for plain in [
            call("state.apply", &json!(["web"]), &json!({ "pillar": pillar })),
            call("state.apply", &json!(positional), &json!({})),
            call("state.apply", &json!([]), &json!({ "pillar": "{a: Zebra7Quartz" })),
            call("custom.run", &json!([]), &json!({ "pillar": pillar })),
            call("schedule.add", &json!(["a"]), &json!({ "job_kwargs": { "pillar": pillar } })),
            call(STATE_HIGH, &json!([{ "Zebra7Quartz": {} }]), &json!({ "pillar": pillar })),
        ] {
            let mut call = plain.clone();
            seal_job_call(&mut call, &[], &key()).unwrap();
            assert!(!format!("{call:?}").contains("Zebra"), "{call:?}");

            sensitive::open(&mut call.arguments, &mut call.keywords, &key()).unwrap();
            assert_eq!(call, plain);
        }
    }

    #[test]
    fn a_caller_can_pass_neither_a_sealed_value_nor_a_mask() {
        let stolen = sealed("state.apply", &json!({ "a": 1 }), "").keywords["pillar"].clone();
        let mut nested = call("test.arg", &json!([[stolen]]), &json!({}));
        let mut masked = call("state.apply", &json!([]), &json!({ "pillar": MASK }));

        assert_eq!(seal_job_call(&mut nested, &[], &key()), Err(SensitiveError::AlreadySealed));
        assert_eq!(seal_job_call(&mut masked, &[], &key()), Err(SensitiveError::Masked));
    }

    #[test]
    fn a_pattern_allows_a_sealed_pillar_only_if_it_matches_the_value() {
        let regex = r#"\{"version":"[0-9.]+"\}"#;
        let allows = |regex: &str, call: &Invocation| {
            let kwargs = [("pillar".to_owned(), regex.to_owned())].into();
            let pattern = CallPattern { function: "state.apply".into(), args: Vec::new(), kwargs };
            pattern.allows(&DescribedCall::look_up(call), &mut Budget::full()).unwrap()
        };

        let good = sealed("state.apply", &json!({ "version": "1.5" }), regex);
        let bad = sealed("state.apply", &json!({ "version": "1; id" }), regex);

        assert!(allows(regex, &good));
        assert!(!allows(regex, &bad));
        assert!(!allows("[^;]*", &bad), "a pattern must not be matched against the ciphertext");
    }

    #[test]
    fn marks_are_sealed_with_their_pillar_but_neither_matched_nor_searched_for() {
        let regex = r#"\{"version":"[0-9.]+"\}"#;
        let matches = |call: &Invocation| {
            Sensitive::of(&call.keywords[PILLAR]).is_some_and(|sealed| sealed.matches(regex))
        };
        let pillar = json!({ "version": "1.5", MARKS_KEY: { "0a1b": "[[0,3]]" } });
        let erasing = json!({ "version": "1.5", MARKS_KEY: 1 });

        let mut call = sealed(STATE_HIGH, &pillar, regex);
        assert!(matches(&call));
        assert!(!matches(&sealed(STATE_HIGH, &erasing, regex)));

        sensitive::open(&mut call.arguments, &mut call.keywords, &key()).unwrap();
        assert_eq!(call.keywords[PILLAR], pillar);
        assert_eq!(hidden_in_return(&call), ["1.5"]);
    }

    #[test]
    fn a_reported_pillar_is_masked_also_as_a_typed_word() {
        let words = json!(["web", "pillar={a: Zebra7Quartz}"]);
        let mut call = call("state.apply", &words, &json!({ "pillar": { "a": 1 } }));

        mask_reported_call(&mut call);

        assert_eq!(call.arguments, [json!("web"), json!("pillar=(secret)")]);
        assert_eq!(call.keywords[PILLAR], MASK);
    }

    #[test]
    fn only_a_pattern_that_spells_out_a_sealed_pillar_pins_it() {
        let pinned = |regex: &str| {
            let call = sealed("state.apply", &json!({ "a": 1 }), regex);
            let kwargs = [("pillar".to_owned(), regex.to_owned())].into();
            let pattern = CallPattern { function: "state.apply".into(), args: Vec::new(), kwargs };
            pattern.pinned(&DescribedCall::look_up(&call))
        };

        assert_eq!(pinned(r#"\{"a":1\}"#), ["pillar"]);
        assert!(pinned(".*").is_empty());
    }

    #[test]
    fn deployments_with_one_pillar_have_one_scope_for_all_callers() {
        let scope = |pillar: Value, regex: &str| {
            deployment_scope(&sealed("state.deploy", &pillar, regex)).unwrap()
        };

        assert_eq!(scope(json!({ "a": 1 }), ".*"), scope(json!({ "a": 1 }), "other"));
        assert_ne!(scope(json!({ "a": 1 }), ".*"), scope(json!({ "a": 2 }), ".*"));
    }

    #[test]
    fn a_request_shows_only_its_host_and_its_harmless_options() {
        let words = ["https://me:pw@chat.example/hooks/pw", "method=PUT", "password=pw", "new=pw"];
        let mut call = RunnerCall::from_words("http.query", &words.map(String::from)).unwrap();

        seal_runner_call(&mut call, &Grant::admin(), &key()).unwrap();

        let keywords = json!({ "method": "PUT", "password": MASK, "new": MASK });
        assert_eq!(call.public_arguments(), [json!("https://chat.example/(secret)"), keywords]);
    }

    #[test]
    fn a_prefix_allows_a_sealed_url_only_if_the_url_is_below_it() {
        let urls = vec!["https://chat.example/hooks/".to_owned()];
        let grant = Grant { urls, ..Grant::from_role(Role::Operator) };
        let is_allowed = |url: &str| {
            let sealed = seal_url(url, &grant, &key()).unwrap().unwrap();
            grant.may_request_sealed_url("ci", &sealed).is_ok()
        };

        assert!(is_allowed("https://chat.example/hooks/pw"));
        assert!(!is_allowed("https://chat.example/hooks/../admin"));
        assert!(!is_allowed("https://chat.example/admin"));
    }

    #[test]
    fn only_values_below_a_telling_key_are_credentials() {
        let pillar = json!({
            "version": "1.5.0~rc1",
            "users": [{ "name": "alice", "DB_Password": "first" }],
            "api-keys": { "shop": "second" },
        });

        let call = call("state.apply", &json!([]), &json!({ "pillar": pillar }));

        assert_eq!(credentials(&call), ["first", "second"]);
    }
}
