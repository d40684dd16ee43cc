//! Decides which arguments of a call are sensitive, and seals them (ADR 121).
//!
//! | argument | shown as |
//! |---|---|
//! | `pillar` of a job or a runner | the mask |
//! | the states of `state.high` with a `pillar`, which an orchestration may print there | the mask |
//! | the URL of `http.query` or of a rollout's `check`, if it has more than a host | its host |
//! | the other arguments of `http.query`, except for its harmless options | the mask |
//! | any argument of a call that is wrapped in more than 8 others | the mask |
//! | a text with the arguments of a nested call, if it is a collection or has a secret | the mask |
//! | data that declares a call with a sensitive argument | itself, with that argument masked |
//! | any other that has credentials | itself, with the credentials masked |
//!
//! The arguments of a nested call, such as the one that `schedule.add` schedules, are sealed one by
//! one, so that the authoriser still finds that call.

use crate::access::{Grant, masked_url, match_sealed};
use saltern_wire::function::Invocation;
use saltern_wire::pillar::MARKS_KEY;
use saltern_wire::runner::RunnerCall;
use saltern_wire::sealed_call::{
    Argument, arguments_of, pillar_of_state_high, reported_arguments_of, runner_arguments_of,
    texts_of,
};
use saltern_wire::sensitive::{self, SealingKeys, Sensitive, SensitiveError};
use saltern_wire::value::MASK;
use saltern_wire::{Map, Value};

/// The beginning of every mask.
const MASK_START: &str = "(secret";

/// The beginning of the masks in a saved job. The name and `)` follow.
const SAVED_MASK_START: &str = "(secret of ";

/// The maximum length of an argument's name in an error, in characters.
const NAME_CHARS_MAX: usize = 64;

/// The maximum number of sealed arguments in one call. Each is matched against all patterns of the
/// caller.
const SEALED_ARGUMENTS_MAX: usize = 64;

/// The keywords of `http.query` that are not sealed. Any other may hold a password or a token.
const PUBLIC_HTTP_KEYWORDS: [&str; 14] = [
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
    "test",
    "backend",
    "ca_bundle",
    "agent",
];

/// Fails if a caller's arguments contain a sealed value, which only a master may make.
pub fn refuse_sealed(arguments: &[Value], keywords: &Map) -> Result<(), SensitiveError> {
    if sensitive::is_among(arguments, keywords) {
        return Err(SensitiveError::AlreadySealed);
    }
    Ok(())
}

/// Fails if a person has copied the mask of a credential into `call` from an earlier job. The job
/// would run with the mask as its password. A template may pass masks on, as parts of an event.
pub fn refuse_masks(call: &mut Invocation) -> Result<(), SensitiveError> {
    let sensitive = sensitive_among(arguments_of(call), MASK)?;
    sensitive.iter().try_for_each(|(argument, _)| refuse_mask(argument))
}

/// Does the same as [`refuse_masks`] for a runner `call`.
pub fn refuse_runner_masks(call: &mut RunnerCall) -> Result<(), SensitiveError> {
    let sensitive = sensitive_among(runner_arguments_of(call), MASK)?;
    sensitive.iter().try_for_each(|(argument, _)| refuse_mask(argument))
}

/// Seals the sensitive arguments of a job's `call`. `regexes` are the argument patterns in the
/// permissions of its caller.
///
/// Fails if an argument is already sealed, if the pillar is a mask, or if there is no key.
pub fn seal_job_call(
    call: &mut Invocation,
    regexes: &[String],
    keys: &dyn SealingKeys,
) -> Result<(), SensitiveError> {
    refuse_sealed(&call.arguments, &call.keywords)?;
    let seal = |value: &Value, matched: &Value, shown: Value, name: Option<&Value>| {
        let sealed = Sensitive::seal(value, keys)?.shown_as(shown).declared_for(name, value);
        Ok::<_, SensitiveError>(match_sealed(sealed, matched, regexes).to_argument())
    };

    if pillar_of_state_high(call).is_some_and(has_pillar_data)
        && let Some(states) = call.arguments.first_mut()
    {
        *states = seal(states, states, MASK.into(), None)?;
    }

    for (argument, shown) in sensitive_among(arguments_of(call), MASK)? {
        let mut matched = argument.value.clone();
        if argument.is_pillar() {
            refuse_mask(&argument)?;
            matched = without_marks(&matched);
        }

        // The authoriser judges the value as an argument of the call that gets it.
        *argument.value = seal(argument.value, &matched, shown, argument.call_name.as_deref())?;
    }
    Ok(())
}

/// Seals the sensitive arguments of a runner `call`, whose caller has the permissions `grant`.
///
/// Fails if an argument is already sealed, if the pillar is a mask, or if there is no key.
pub fn seal_runner_call(
    call: &mut RunnerCall,
    grant: &Grant,
    keys: &dyn SealingKeys,
) -> Result<(), SensitiveError> {
    refuse_sealed(&call.arguments, &call.keywords)?;

    for (argument, shown) in sensitive_among(runner_arguments_of(call), MASK)? {
        if argument.is_pillar() {
            refuse_mask(&argument)?;
        }
        let sealed = Sensitive::seal(argument.value, keys)?.shown_as(shown);
        *argument.value = match url_of(&argument) {
            Some(url) => sealed.matching(grant.url_prefixes_of(url)).to_argument(),
            None => sealed.to_argument(),
        };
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
    let Some(shown) = shown_url(url) else { return Ok(None) };

    let sealed = Sensitive::seal(&url.into(), keys)?;
    Ok(Some(sealed.shown_as(shown.into()).matching(grant.url_prefixes_of(url))))
}

/// Seals the sensitive arguments of `call`, which is to be saved as the command `name`. Their masks
/// name the command, so that a client can pass them back to run it.
///
/// Fails if an argument is already sealed or masked, or if there is no key.
pub fn seal_saved_call(
    call: &mut Invocation,
    name: &str,
    keys: &dyn SealingKeys,
) -> Result<(), SensitiveError> {
    refuse_sealed(&call.arguments, &call.keywords)?;

    let mask = format!("{SAVED_MASK_START}{name})");
    for (argument, shown) in sensitive_among(arguments_of(call), &mask)? {
        refuse_mask(&argument)?;
        *argument.value = Sensitive::seal(argument.value, keys)?.shown_as(shown).to_argument();
    }
    Ok(())
}

/// Returns the name of the saved job whose mask is in an argument of `call`, if there is one.
pub fn saved_command_of(call: &Invocation) -> Option<String> {
    let mut texts = call.arguments.iter().chain(call.keywords.values()).flat_map(texts_of);
    texts.find_map(|text| Some(text.split_once(SAVED_MASK_START)?.1.split_once(')')?.0.to_owned()))
}

/// Gives each argument of `call` its value from the command `saved`, if it is exactly what that
/// command shows for the same argument.
///
/// Fails if a value cannot be opened.
pub fn fill_in_saved(
    call: &mut Invocation,
    mut saved: Invocation,
    keys: &dyn SealingKeys,
) -> Result<(), SensitiveError> {
    let mut sealed = Vec::new();
    for argument in arguments_of(&mut saved) {
        sealed.extend(Sensitive::of(argument.value).map(|value| (argument.name, value)));
    }

    for argument in arguments_of(call) {
        let is_same = |(name, value): &&(String, Sensitive)| {
            *name == argument.name && value.shown() == &*argument.value
        };
        if let Some((_, value)) = sealed.iter().find(is_same) {
            *argument.value = value.open(keys)?;
        }
    }
    Ok(())
}

/// Masks the sensitive arguments of `call`, which a minion has reported and which is only shown.
pub fn mask_reported_call(call: &mut Invocation) {
    sensitive::mask(&mut call.arguments, &mut call.keywords);

    for argument in reported_arguments_of(call) {
        if let Some(shown) = shown_with(&argument, MASK) {
            *argument.value = shown;
        }
    }
}

/// Returns the credentials outside the pillar of the opened runner `call`, which are masked in what
/// is stored about its result.
pub fn hidden_in_result(call: &RunnerCall) -> Vec<String> {
    runner_arguments_of(&mut call.clone()).iter().flat_map(Argument::hidden_texts).collect()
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

/// Returns the sensitive ones of `arguments`, each with what is shown in its place.
///
/// Fails if there are too many.
fn sensitive_among<'a>(
    arguments: Vec<Argument<'a>>,
    mask: &str,
) -> Result<Vec<(Argument<'a>, Value)>, SensitiveError> {
    let with_shown =
        |argument: Argument<'a>| shown_with(&argument, mask).map(|shown| (argument, shown));
    let sensitive: Vec<_> = arguments.into_iter().filter_map(with_shown).collect();

    if sensitive.len() > SEALED_ARGUMENTS_MAX {
        return Err(SensitiveError::TooMany(SEALED_ARGUMENTS_MAX));
    }
    Ok(sensitive)
}

/// Returns what is shown in place of `argument`, with `mask` for each of its secret parts.
/// Returns `None` if the value is not sensitive, or is sealed already.
fn shown_with(argument: &Argument<'_>, mask: &str) -> Option<Value> {
    if sensitive::is_within(argument.value) {
        return None;
    }
    let has_sensitive_part =
        |parts: &[Argument<'_>]| parts.iter().any(|part| shown_with(part, mask).is_some());
    if argument.is_opaque || argument.with_parts(has_sensitive_part) == Some(true) {
        return Some(argument.wholly_masked(mask));
    }
    let as_keyword = argument.with_written_keyword(|keyword| shown_as_word(keyword, mask));
    if let Some(shown) = as_keyword.flatten() {
        return Some(shown);
    }
    if argument.is_pillar() {
        return has_pillar_data(argument.value).then(|| mask.into());
    }

    // No public keyword takes a collection. One in `headers` was meant for `header_dict`.
    let is_collection = argument.value.is_object() || argument.value.is_array();
    let is_public = PUBLIC_HTTP_KEYWORDS.contains(&argument.name.as_str()) && !is_collection;
    if (argument.is_of_http_query() && !is_public) || argument.is_check_url() {
        return match url_of(argument) {
            Some(url) => shown_url(url).map(|shown| shown.replace(MASK, mask).into()),
            None => {
                (!argument.value.is_null() && !argument.value.is_boolean()).then(|| mask.into())
            }
        };
    }

    let (mut shown, credentials) = argument.redacted(mask);
    let mut is_sensitive = !credentials.is_empty();
    for declared in argument.declared_in(&mut shown) {
        if let Some(masked) = shown_with(&declared, mask) {
            *declared.value = masked;
            is_sensitive = true;
        }
    }

    // An edited mask of a saved job counts too, so that it is refused.
    (is_sensitive || has_saved_mask(argument)).then_some(shown)
}

/// Does the same as [`shown_with`] for a `keyword` argument that is written as `name=value`.
fn shown_as_word(keyword: &Argument<'_>, mask: &str) -> Option<Value> {
    let shown = shown_with(keyword, mask)?;
    let text = shown.as_str().map_or_else(|| shown.to_string(), str::to_owned);
    Some(format!("{}={text}", keyword.name).into())
}

/// Fails if the sensitive `argument` is a mask, or has one in place of a credential.
fn refuse_mask(argument: &Argument<'_>) -> Result<(), SensitiveError> {
    let is_mask = |text: &str| text.starts_with(MASK_START) || text.ends_with(MASK);
    if has_saved_mask(argument)
        || argument.value.as_str().is_some_and(is_mask)
        || (argument.declares_calls() && texts_of(argument.value).iter().any(|text| is_mask(text)))
        || (!argument.is_pillar() && argument.redacted(MASK).1.iter().any(|text| is_mask(text)))
    {
        return Err(SensitiveError::Masked(argument.name.chars().take(NAME_CHARS_MAX).collect()));
    }
    Ok(())
}

fn has_saved_mask(argument: &Argument<'_>) -> bool {
    texts_of(argument.value).iter().any(|text| text.contains(SAVED_MASK_START))
}

/// Returns the value of `argument` if that is the URL of a request.
fn url_of<'a>(argument: &'a Argument<'_>) -> Option<&'a str> {
    let is_url = (argument.is_of_http_query() && argument.name == "url") || argument.is_check_url();
    argument.value.as_str().filter(|_| is_url)
}

/// Returns what is shown in place of the URL of a request, or `None` if it has no secret part.
fn shown_url(url: &str) -> Option<String> {
    Some(masked_url(url)).filter(|shown| shown != url)
}

/// Returns whether `pillar` has data or is a mask. A mapping with a typing error arrives as a
/// string.
fn has_pillar_data(pillar: &Value) -> bool {
    match pillar {
        Value::String(text) => text.starts_with('{') || text.starts_with(MASK_START),
        Value::Object(map) => !map.is_empty(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{CallPattern, Role};
    use saltern_wire::authoriser::excesses;
    use saltern_wire::catalog;
    use saltern_wire::excerpt::DescribedCall;
    use saltern_wire::plan::deployment_scope;
    use saltern_wire::sealed_call::{WRAPPING_CALLS_MAX, hidden_in_return};
    use saltern_wire::sensitive::FixedKey;
    use saltern_wire::state_call::{RunMode, StateCall};
    use saltern_wire::stock::MinionKind;
    use saltern_wire::target::Budget;
    use serde_json::json;
    use zeroize::Zeroizing;

    const PILLAR: &str = "pillar";
    const STATE_HIGH: &str = "state.high";

    fn key() -> FixedKey {
        FixedKey(Zeroizing::new([1; 32]))
    }

    fn call(function: &str, arguments: &Value, keywords: &Value) -> Invocation {
        let call = json!({ "function": function, "arguments": arguments, "keywords": keywords });
        serde_json::from_value(call).unwrap()
    }

    fn typed(line: &str) -> Invocation {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Invocation::from_words(&words[0], &words[1..]).unwrap()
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
        let refusal = SensitiveError::Masked(PILLAR.into());
        assert_eq!(seal_job_call(&mut masked, &[], &key()), Err(refusal));
    }

    #[test]
    fn only_the_credentials_among_a_jobs_arguments_are_hidden() {
        for (line, expected) in [
            ("git.clone /srv https://me:Zebra7@h/a", "git.clone /srv https://me:(secret)@h/a"),
            ("git.clone /srv url=u https_pass=Zebra7", "git.clone /srv url=u https_pass=(secret)"),
            ("shadow.set_password ann Zebra7", "shadow.set_password ann (secret)"),
            ("cmd.run id env={\"TOKEN\":\"Zebra7\"}", "cmd.run id env={\"TOKEN\":\"(secret)\"}"),
            ("cmd.script a.sh --api-token=Zebra7", "cmd.script a.sh --api-token=(secret)"),
            ("custom.run a db_password=Zebra7", "custom.run a db_password=(secret)"),
            (
                "http.query http://h/Zebra7 PUT data=Zebra7",
                "http.query http://h/(secret) PUT data=(secret)",
            ),
            ("mine.send custom.run token=Zebra7", "mine.send custom.run token=(secret)"),
            (
                "schedule.add a function=shadow.set_password job_args=[\"ann\",\"Zebra7\"]",
                "schedule.add a function=shadow.set_password job_args=[\"ann\",\"(secret)\"]",
            ),
        ] {
            let mut call = typed(line);
            seal_job_call(&mut call, &[], &key()).unwrap();
            assert!(!format!("{call:?}").contains("Zebra"), "{call:?}");
            assert_eq!(call.nested().len(), typed(line).nested().len(), "{line}");

            let mut shown = call.clone();
            sensitive::mask(&mut shown.arguments, &mut shown.keywords);
            assert_eq!(shown, typed(expected));
            let repeated = refuse_masks(&mut shown);
            assert!(matches!(repeated, Err(SensitiveError::Masked(_))), "{line}");

            let mut reported = typed(line);
            mask_reported_call(&mut reported);
            assert_eq!(reported, typed(expected));

            sensitive::open(&mut call.arguments, &mut call.keywords, &key()).unwrap();
            assert_eq!(call, typed(line));
        }

        for line in ["disk.blkid token=TYPE=ext4", "http.query http://h/", "test.echo (secret)"] {
            let mut call = typed(line);
            seal_job_call(&mut call, &[], &key()).unwrap();
            assert_eq!(call, typed(line));
        }
    }

    #[test]
    fn sealing_gives_a_limited_caller_nothing_and_takes_nothing() {
        for line in [
            "git.clone /srv https://me:pw@h/a",
            "git.clone /srv https://me:$(id)@h/a",
            "archive.unzip /a.zip /srv password=plain",
            "archive.unzip /a.zip /srv password=a;id",
            "virt.list_domains connection=qemu://me:pw@h/",
            "schedule.add a function=git.clone job_args=[\"/srv\",\"-://me:pw@h\"]",
            "schedule.add ps function=beacons.add job_args=[\"log\",[{\"token\":\"a\"}]]",
            "mine.send schedule.add a function=git.clone job_args=[\"/srv\",\"a://me:pw@h\"]",
            "beacons.add ps [{\"processes\":{\"vault-token\":\"running\"}}]",
            "beacons.add load [{\"beacon_module\":\"log\",\"token\":\"a\"}]",
        ] {
            let plain = typed(line);
            let mut sealed = plain.clone();
            seal_job_call(&mut sealed, &[], &key()).unwrap();
            assert_ne!(sealed, plain);

            for kind in [MinionKind::Native, MinionKind::Stock] {
                let excesses_of = |call: &Invocation| {
                    excesses(&[call].into_iter().chain(&call.nested()).collect::<Vec<_>>(), kind)
                };
                assert_eq!(excesses_of(&sealed), excesses_of(&plain), "{line}");
            }
        }
    }

    #[test]
    fn only_the_unchanged_masks_of_a_saved_command_stand_for_its_values() {
        let plain = typed("custom.copy a://me:first@h a://me:second@h token=third");
        let mut saved = plain.clone();
        seal_saved_call(&mut saved, "copy", &key()).unwrap();
        let mut shown = saved.clone();
        sensitive::mask(&mut shown.arguments, &mut shown.keywords);
        assert_eq!(saved_command_of(&shown).as_deref(), Some("copy"));

        let mut edited = shown.clone();
        edited.arguments[0] = "a://me:(secret of copy)@other".into();
        fill_in_saved(&mut edited, saved.clone(), &key()).unwrap();
        fill_in_saved(&mut shown, saved, &key()).unwrap();

        assert_eq!(shown, plain);
        let refusal = SensitiveError::Masked("0".into());
        assert_eq!(refuse_masks(&mut edited), Err(refusal));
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
        let words =
            json!(["web", "pillar={a: Zebra7Quartz}", "token=Zebra7Quartz", "env={TOKEN: Zebra7}"]);
        let mut call = call("state.apply", &words, &json!({ "pillar": { "a": 1 } }));

        mask_reported_call(&mut call);

        assert_eq!(
            call.arguments,
            ["web", "pillar=(secret)", "token=(secret)", r#"env={"TOKEN":"(secret)"}"#]
        );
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
    fn a_misplaced_credential_of_a_request_is_sealed_by_the_runner_and_the_function() {
        for keywords in [
            json!({ "headers": { "X-Session": "Zebra7" } }),
            json!({ "url": ["https://chat.example/Zebra7"] }),
            json!({ "username": "https://me:Zebra7@chat.example" }),
        ] {
            let mut job = call("http.query", &json!([]), &keywords);
            let mut runner = RunnerCall::from_words("http.query", &[]).unwrap();
            runner.keywords = job.keywords.clone();

            seal_job_call(&mut job, &[], &key()).unwrap();
            seal_runner_call(&mut runner, &Grant::admin(), &key()).unwrap();

            assert!(!format!("{job:?} {runner:?}").contains("Zebra"), "{job:?} {runner:?}");
        }
    }

    #[test]
    fn the_credentials_of_any_runner_are_sealed() {
        let words = ["a://me:pw@h", "password=pw"].map(String::from);
        let mut call = RunnerCall::from_words("custom.run", &words).unwrap();

        seal_runner_call(&mut call, &Grant::admin(), &key()).unwrap();

        assert!(call.arguments.iter().chain(call.keywords.values()).all(sensitive::is_within));
    }

    #[test]
    fn the_arguments_that_a_runner_passes_on_to_a_job_are_sealed() {
        for line in [
            "salt.cmd shadow.set_password ann Zebra7",
            "salt.cmd mine.send mine.send shadow.set_password ann Zebra7",
            "salt.cmd saltutil.runner salt.cmd [\"shadow.set_password\",\"ann\",\"Zebra7\"]",
            "salt.execute * shadow.set_password [\"ann\",\"Zebra7=a\"]",
            "salt.cmd state.apply {\"__kwarg__\":true,\"pillar\":{\"a\":\"Zebra7\"}}",
            "salt.execute * shadow.set_password [\"cn=ann\",\"Zebra7\"]",
            "salt.execute * shadow.set_password [\"use_usermod=True\",\"ann\",\"Zebra7\"]",
            "salt.execute * shadow.set_password [\"bob\"] arg=[\"ann\",\"Zebra7\"]",
            "salt.execute * state.apply {\"pillar\":{\"a\":\"Zebra7\"}}",
            "salt.cmd state.single module.run shadow.set_password m_name=ann \
             args=[\"ann\",\"Zebra7\"]",
            "ssh.cmd * shadow.set_password [\"ann\",\"Zebra7\"]",
            "mine.update * mine_functions={\"shadow.set_password\":[\"ann\",\"Zebra7\"]}",
            "state.orchestrate_high {\"a\":{\"salt.state\":[{\"pillar\":{\"b\":\"Zebra7\"}}]}}",
            "state.orchestrate_single salt.parallel_runners a \
             runners={\"salt.cmd\":[{\"arg\":[\"shadow.set_password\",\"ann\",\"Zebra7\"]}]}",
            "survey.hash * shadow.set_password ann Zebra7",
            "salt.execute * shadow.set_password [\"ann\",\"Zebra7\"]",
            "salt.execute * custom.run [\"password=Zebra7\"]",
            "salt.execute * state.apply [\"web\",\"pillar={a:Zebra7}\"]",
            "salt.execute * state.apply [{\"__kwarg__\":true,\"pillar\":{\"a\":\"Zebra7\"}}]",
            "salt.execute * fun=state.apply kwarg={\"pillar\":{\"a\":\"Zebra7\"}}",
            "salt.execute * mine.send [\"shadow.set_password\",\"ann\",\"Zebra7\"]",
            "salt.execute * schedule.add [\"a\",\"job_kwargs={pillar:{a:Zebra7}}\"]",
            "salt.execute * schedule.add [\"a\",\"function=shadow.set_password\"] \
             kwarg={\"job_args\":[\"ann\",\"Zebra7\"]}",
            "salt.execute * schedule.add [\"a\"] \
             kwarg={\"function\":\"state.apply\",\"job_kwargs\":{\"pillar\":{\"a\":\"Zebra7\"}}}",
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let plain = RunnerCall::from_words(&words[0], &words[1..]).unwrap();
            let mut call = plain.clone();

            seal_runner_call(&mut call, &Grant::admin(), &key()).unwrap();
            assert!(!format!("{call:?}").contains("Zebra"), "{call:?}");

            sensitive::open(&mut call.arguments, &mut call.keywords, &key()).unwrap();
            assert_eq!(call, plain);
        }
    }

    /// The number of ways in which [`wrapped`] wraps a call.
    const WRAPPINGS: usize = 14;

    /// Returns a call that runs `inner`, in the way with the number `wrapping`.
    fn wrapped(wrapping: usize, inner: &Invocation) -> Invocation {
        let Invocation { function, arguments, keywords } = inner;
        let mut marked = keywords.clone();
        marked.insert("__kwarg__".into(), true.into());
        let with_last = |last: Value| [arguments.clone(), vec![last]].concat();
        let words = with_last(marked.into());
        let after_function = [vec![json!(function)], words.clone()].concat();
        let schedule = json!({"function": function, "job_args": arguments, "job_kwargs": keywords});

        let none = json!({});
        let kwarg = json!({ "kwarg": keywords });
        let passed = json!({ "args": arguments, "kwargs": keywords });
        match wrapping {
            0 => call("schedule.add", &json!(["a"]), &schedule),
            1 => call("state.single", &json!(["schedule.present", "a"]), &schedule),
            2 => call("saltutil.ssh", &json!(["*", function, arguments]), &kwarg),
            3 => call("publish.publish", &json!(["*", function, words]), &none),
            4 => call("publish.runner", &json!(["salt.cmd", after_function]), &none),
            5 => {
                let arguments = json!(["salt.execute", ["*", function, arguments]]);
                call("saltutil.runner", &arguments, &json!({ "kwarg": kwarg }))
            }
            6 => {
                let listed = json!({ (format!("{function}:1")): with_last(json!(keywords)) });
                call("state.single", &json!(["module.run", "a"]), &listed)
            }
            7 => call("state.single", &json!(["module.run", function]), &passed),
            8 => {
                let states = json!({ function: { "module": ["run", passed] } });
                call(STATE_HIGH, &json!([]), &json!({ "data": states }))
            }
            9 => {
                let state = json!({ "module.run": [{ "names": ["a", { function: [passed] }] }] });
                call(STATE_HIGH, &json!([]), &json!({ "data": { "a": state } }))
            }
            10 => {
                let chunk = json!({
                    "state": "loop", "fun": "until", "name": function,
                    "m_args": arguments, "m_kwargs": keywords,
                });
                call("state.low", &json!([]), &json!({ "data": chunk }))
            }
            11 => call("snapper.run", &json!(after_function), &none),
            12 => {
                let definition = json!([{ "mine_function": "test.cross_test" }, function, words]);
                call("mine.update", &json!([]), &json!({ "mine_functions": { "a": definition } }))
            }
            _ => {
                let condition = json!({ "fun": "test.cross_test", "args": [function, words] });
                let conditions = json!({ "onlyif": ["[ -d /srv ]", condition] });
                call("state.single", &json!(["module.run", "test.ping"]), &conditions)
            }
        }
    }

    /// Checks that only the password of `plain` is sealed, masked and hidden, and that it opens.
    fn assert_only_the_password_is_sealed(plain: &Invocation) {
        let mut sealed = plain.clone();
        seal_job_call(&mut sealed, &[], &key()).unwrap();
        let mut reported = plain.clone();
        mask_reported_call(&mut reported);

        for text in [format!("{sealed:?}"), format!("{reported:?}")] {
            assert!(!text.contains("Zebra") && text.contains("ann-marie"), "{text}");
        }
        assert_eq!(hidden_in_return(plain), ["Zebra7"], "{plain:?}");
        sensitive::open(&mut sealed.arguments, &mut sealed.keywords, &key()).unwrap();
        assert_eq!(&sealed, plain);
    }

    #[test]
    fn a_password_is_sealed_through_one_two_and_three_wrapping_calls() {
        let mut calls = vec![typed("shadow.set_password ann-marie Zebra7")];

        // The last way takes three calls, so using it three times would exceed the depth.
        for ways in [WRAPPINGS, WRAPPINGS, WRAPPINGS - 1] {
            let wrap = |inner: &Invocation| -> Vec<Invocation> {
                (0..ways).map(|wrapping| wrapped(wrapping, inner)).collect()
            };
            calls = calls.iter().flat_map(wrap).collect();
            for plain in &calls {
                assert_only_the_password_is_sealed(plain);
            }
        }
    }

    #[test]
    fn data_that_declares_calls_is_sealed_as_a_whole_and_cannot_be_repeated_with_its_mask() {
        let update = |password: &str| {
            let functions = json!({ "test.ping": [], "shadow.set_password": ["ann", password] });
            call("mine.update", &json!([]), &json!({ "mine_functions": functions }))
        };
        let mut job = update("Zebra7");

        seal_job_call(&mut job, &[], &key()).unwrap();

        assert!(Sensitive::of(&job.keywords["mine_functions"]).is_some());
        sensitive::mask(&mut job.arguments, &mut job.keywords);
        assert_eq!(job, update(MASK));
        assert_eq!(refuse_masks(&mut job), Err(SensitiveError::Masked("mine_functions".into())));
    }

    #[test]
    fn a_sealed_low_chunk_is_still_a_dry_run() {
        let mut job = typed(r#"state.low {"state":"a","fun":"b","password":"c","test":true}"#);

        seal_job_call(&mut job, &[], &key()).unwrap();

        assert!(sensitive::is_among(&job.arguments, &job.keywords));
        assert_eq!(StateCall::of(&job).unwrap().mode, RunMode::DryRun);
    }

    #[test]
    fn a_nested_password_is_masked_in_the_words_that_salt_call_reports() {
        for (function, words) in [
            ("mine.update", json!(["mine_functions={shadow.set_password: [ann, Zebra7]}"])),
            ("schedule.add", json!(["a", "function=shadow.set_password", "job_args=[a, Zebra7]"])),
            (STATE_HIGH, json!(["{a: {module.run: [{shadow.set_password: [ann, Zebra7]}]}}"])),
            (
                "state.single",
                json!(["test.nop", "a", "unless=[{fun: shadow.set_password, args: [a, Zebra7]}]"]),
            ),
        ] {
            let mut reported = call(function, &words, &json!({}));

            mask_reported_call(&mut reported);

            assert!(!format!("{reported:?}").contains("Zebra"), "{reported:?}");
        }
    }

    #[test]
    fn every_argument_beyond_the_deepest_wrapping_call_is_sealed() {
        let mut plain = typed("shadow.set_password ann-marie Zebra7");
        for _ in 0..WRAPPING_CALLS_MAX {
            plain = wrapped(0, &plain);
        }
        assert_only_the_password_is_sealed(&plain);

        for _ in 0..3 {
            plain = wrapped(0, &plain);
            let mut sealed = plain.clone();
            seal_job_call(&mut sealed, &[], &key()).unwrap();

            let text = format!("{sealed:?}");
            assert!(!text.contains("Zebra") && !text.contains("ann-marie"), "{text}");
            assert!(hidden_in_return(&plain).contains(&"Zebra7".to_owned()));
            sensitive::open(&mut sealed.arguments, &mut sealed.keywords, &key()).unwrap();
            assert_eq!(sealed, plain);
        }
    }

    #[test]
    fn a_text_with_several_arguments_is_sealed_only_if_one_of_them_is_sensitive() {
        let publish = |function: &str, text: &str| {
            let mut job = call("publish.publish", &json!(["*", function, text]), &json!({}));
            seal_job_call(&mut job, &[], &key()).unwrap();
            sensitive::mask(&mut job.arguments, &mut job.keywords);
            job.arguments[2].clone()
        };

        assert_eq!(publish("shadow.set_password", "ann,Zebra7"), MASK);
        assert_eq!(publish("shadow.set_password", "[ann, Zebra7]"), MASK);
        assert_eq!(publish("custom.run", "a,token=Zebra7"), MASK);
        assert_eq!(publish("test.arg", "a,b"), "a,b");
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
}
