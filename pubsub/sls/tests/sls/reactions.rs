//! Tests of reaction files: their two styles, their errors, and the guard against injection.

use super::renderer;
use saltern_sls::BASE;
use saltern_sls::reactor::{self, Trigger};
use saltern_wire::Map;
use saltern_wire::reaction::{RenderedCall, Request};
use saltern_wire::testing::fuzz::Limits;
use serde_json::{Value, json};
use std::process::Command;

/// Reaction files that print `data.data.text` carelessly, in the ways that real trees do.
const FILES: [(&str, &str); 5] = [
    ("start.sls", include_str!("../reactions/start.sls")),
    ("command.sls", include_str!("../reactions/command.sls")),
    ("keys.sls", include_str!("../reactions/keys.sls")),
    ("macros.sls", include_str!("../reactions/macros.sls")),
    ("target.sls", include_str!("../reactions/target.sls")),
];

/// The tag of every event in these tests.
const TAG: &str = "salt/minion/web-1/start";

/// The text that adds a reaction under stock Salt.
const INJECTION: &str = "hello\nadded:\n  local.cmd.run:\n    - tgt: web-2\n    - arg: [id]";

thread_local! {
    /// A renderer for [`FILES`]. The fuzzer reuses it, because creating one is slow.
    static RENDERER: saltern_sls::Renderer = renderer(&FILES);

    /// A renderer for the public files, and the places where an event's data gets into them.
    static PUBLIC: (saltern_sls::Renderer, Vec<Opening>) = find_openings();
}

/// A string in an event that one of the public reaction files prints.
struct Opening {
    path: String,
    tag: String,
    data: Value,
    /// The place of the string in `data`, as a JSON pointer.
    pointer: String,
    /// The calls that the file makes if the string is `plain`.
    intended: Vec<RenderedCall>,
}

/// Returns the data of an event in which `web-1` has sent `text`.
fn event(text: &Value) -> Value {
    json!({"id": "web-1", "act": "pend", "data": {"text": text}})
}

/// Returns the tags and data of the events for which public files are rendered: one of our own, and
/// the pairs in `events.json` in the directory `SALTERN_REACTIONS`.
pub fn sample_events() -> Vec<(String, Value)> {
    let mut events = vec![(TAG.to_owned(), event(&"hello".into()))];
    let path = std::env::var("SALTERN_REACTIONS").map(|dir| dir + "/events.json");
    if let Some(listed) = path.ok().and_then(|path| std::fs::read(path).ok()) {
        events.extend(
            serde_json::from_slice::<Vec<(String, Value)>>(&listed)
                .expect("events.json lists tags with their data"),
        );
    }
    events
}

/// Returns the path and the text of each reaction file below `dir`, except for those in Python.
pub fn files_below(dir: &str) -> Vec<(String, String)> {
    let found =
        Command::new("find").args([dir, "-path", "*react*/*.sls"]).output().expect("find runs");
    let read = |path: &str| {
        (path.to_owned(), std::fs::read_to_string(path).expect("the reaction file is readable"))
    };
    let paths = String::from_utf8(found.stdout).expect("the paths are UTF-8");
    paths.lines().map(read).filter(|(_, source)| !source.starts_with("#!py")).collect()
}

/// Returns the reaction files in the directory `SALTERN_REACTIONS`, if that is set.
pub fn public_files() -> Vec<(String, String)> {
    std::env::var("SALTERN_REACTIONS").map(|dir| files_below(&dir)).unwrap_or_default()
}

/// Renders the file at `path` for an event.
pub fn render_event(
    renderer: &saltern_sls::Renderer,
    path: &str,
    tag: &str,
    data: &Value,
) -> Result<Vec<RenderedCall>, String> {
    let trigger = Trigger { tag, data, variables: &Map::new(), is_trusted: false };
    reactor::render(renderer, BASE, path, trigger).map_err(|error| error.to_string())
}

/// Renders the file at `path` for an event in which `web-1` has sent `text`.
fn render_file(
    renderer: &saltern_sls::Renderer,
    path: &str,
    text: &Value,
) -> Result<Vec<RenderedCall>, String> {
    render_event(renderer, path, TAG, &event(text))
}

/// Returns a request in the form that `jepsen/salt/reactions` prints.
pub fn described(request: &Request) -> Value {
    match request {
        Request::Job(job) => json!({
            "kind": "local",
            "function": job.function,
            "arguments": job.arguments,
            "keywords": job.keywords,
            "tgt": job.target.expression,
            "tgt_type": job.target.kind.as_str(),
        }),
        Request::Runner(call) => json!({
            "kind": call.client,
            "function": call.function,
            "arguments": call.arguments,
            "keywords": call.keywords,
        }),
    }
}

fn render(source: &str, text: &Value) -> Result<Vec<RenderedCall>, String> {
    render_file(&renderer(&[("r.sls", source)]), "r.sls", text)
}

/// Returns the only call of `source`.
#[track_caller]
fn only_call(source: &str, text: &Value) -> Value {
    let calls = render(source, text).expect("the file renders");
    assert_eq!(calls.len(), 1, "{calls:?}");
    described(calls[0].request.as_ref().expect("the call is valid"))
}

#[test]
fn only_the_authors_keywords_are_read_by_salts_rule() {
    assert_eq!(only_call(&echo("bar=off"), &json!(""))["keywords"], json!({"bar": false}));

    let source = "a:\n  local.file.remove:\n    - tgt: web-1\n    - arg:\n      \
                  - path={{ data.data.text }}\n";
    for text in [r#""\x2e\x2e""#, "null"] {
        let calls = render(source, &json!(text)).unwrap_or_default();

        // The guard may refuse such a path, but it never passes on another one.
        for request in calls.iter().filter_map(|call| call.request.as_ref().ok()) {
            assert_eq!(described(request)["keywords"], json!({"path": text}));
        }
    }

    let foreign = only_call(&echo("bar={{ data.data.text }}"), &json!("off"));
    assert_eq!(foreign["keywords"], json!({"bar": "off"}));
}

/// Returns a reaction file whose one job has the single `argument`.
fn echo(argument: &str) -> String {
    format!("a:\n  local.test.arg:\n    - tgt: web-1\n    - arg:\n      - {argument}\n")
}

/// Returns the error of `source`, or of its first call.
#[track_caller]
fn error(source: &str, text: &Value) -> String {
    render(source, text).and_then(|calls| calls[0].request.clone()).expect_err("there is an error")
}

#[test]
fn both_styles_of_arguments_give_the_same_job() {
    for options in [
        "arg: [web], kwarg: {test: true}",
        "arg: [web, test=True]",
        "arg: [web, {__kwarg__: true, test: true}]",
    ] {
        let job = only_call(&format!("a: {{cmd.state.apply: [{{tgt: x, {options}}}]}}"), &1.into());
        assert_eq!(
            [&job["arguments"], &job["keywords"]],
            [&json!(["web"]), &json!({"test": true})]
        );
    }

    let job = only_call("a: {local.state.apply: [tgt: x, args: [mods: web]]}", &1.into());
    assert_eq!(job["keywords"], json!({"mods": "web"}));
    for options in ["match: x", "args: [match: x]", "kwarg: {match: x}"] {
        let call = only_call(&format!("a: {{wheel.key.accept: [{options}]}}"), &1.into());
        assert_eq!([&call["kind"], &call["keywords"]], [&json!("wheel"), &json!({"match": "x"})]);
    }
}

#[test]
fn the_options_of_a_job_are_obeyed() {
    let source = "b: runner.test.arg\n\
                  a: {local.test.ping: [{tgt: 'a|b', tgt_type: grain, delimiter: '|', order: 1, \
                  timeout: 5, batch: 10%, subset: 2, ret: 'c,d'}]}";

    let calls = render(source, &1.into()).unwrap();

    let Ok(Request::Job(job)) = &calls[0].request else { panic!("{calls:?}") };
    assert_eq!(job.target.delimiter.as_deref(), Some("|"));
    assert_eq!((job.ttl_ms, job.subset), (Some(5000), Some(2)));
    assert_eq!(job.returners, ["c", "d"]);
    assert_eq!(job.batch.unwrap().size.to_string(), "10%");
}

#[test]
fn an_invalid_call_names_its_line_and_stops_no_other() {
    let calls = render("a: runner.test.arg\nb: caller.test.ping\n", &1.into()).unwrap();

    assert!(calls[0].request.is_ok());
    assert_eq!(
        calls[1].request.as_ref().unwrap_err(),
        "r.sls:2: caller.test.ping is not supported, because masters run no execution functions; \
         use local.test.ping with a target"
    );
}

#[test]
fn what_cannot_be_obeyed_is_refused() {
    let job = |options: &str| format!("a: {{local.test.ping: [{{tgt: x, {options}}}]}}");
    for (source, expected) in [
        ("- a".into(), "the reaction file does not render to a dictionary; begin each call"),
        ("include: [a]".into(), "a reaction file cannot use `include`; list all files in the rule"),
        ("a: 1".into(), "the ID a names no function; put one below it"),
        ("a: {local.a.b: {tgt: x}}".into(), "local.a.b must be a list of `- key: value` entries"),
        ("a: reg.list".into(), "reg.list is not a reaction; write local, runner or wheel before"),
        ("a: local.test.ping".into(), "a job needs a string as tgt, but got null; put"),
        (job("order: x"), "invalid order \"x\"; use first, last or a number from 0 on"),
        (job("ret_config: a"), "the option ret_config; define a second returner, and name it with"),
        (job("ret: 1"), "1 does not name a returner; specify a name or a list of names"),
        (job("expr_form: list"), "does not support the option expr_form; use tgt_type instead"),
        (job("mods: a"), "the option mods; put the function's own arguments under `args`"),
        (job("subset: 0"), "invalid subset 0; use a whole number above 0"),
        (job("args: {}, arg: []"), "`args` cannot be combined with `arg` or `kwarg`; use one"),
        (job("args: [1]"), "expected `name: value` but got 1; put positional arguments under arg"),
        (job("arg: a"), "`arg` must be a list, but is \"a\"; put a dash before each argument"),
        (job("args: [a: 1, a: 2]"), "the call gives a twice; remove one of them"),
        ("#!mako|yaml\n".into(), "cannot render a reaction file, because it does not keep event"),
        ("{{ secret('a') }}".into(), "a reaction file cannot read secrets, because its jobs are"),
        (
            "{% for n in range(65) %}\na{{ n }}: runner.test.arg\n{% endfor %}".into(),
            "the reaction to one event exceeds the limit of 64 calls; reach several minions",
        ),
        (
            "{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}".into(),
            "r.sls:1: the template exceeds the limit of 5000000 steps",
        ),
    ] {
        let message = error(&source, &1.into());
        assert!(message.contains(expected), "{source}: {message}");
    }
}

#[test]
fn text_is_one_value_wherever_only_text_can_be_meant() {
    let sent = json!({"text": INJECTION});
    for (argument, expected) in [
        // YAML folds the lines within quotes, as in Salt.
        ("'{{ data.data.text }}'", json!("hello added: local.cmd.run: - tgt: web-2 - arg: [id]")),
        ("a {{ data.data.text | safe }}", json!(format!("a {INJECTION}"))),
        ("{{ 'a' ~ data.data.text }}", json!(format!("a{INJECTION}"))),
        ("{{ data.data.text | json }}", json!(INJECTION)),
        ("{{ data.data.text | yaml_dquote }}", json!(INJECTION)),
        ("{{ data.data }}", sent.clone()),
        ("{{ data.data | yaml(false) | indent(8) }}", sent.clone()),
        ("'{{ data.data | json }}'", json!(format!("{{\"text\": {}}}", json!(INJECTION)))),
    ] {
        let job = only_call(&echo(argument), &INJECTION.into());
        assert_eq!(job["arguments"], json!([expected]), "{argument}");
    }

    let job = only_call(&echo("pillar={{ data.data | json }}"), &INJECTION.into());
    assert_eq!(job["keywords"], json!({"pillar": sent}));

    let in_json = r#"#!jinja|json
{"a": {"runner.test.arg": [{"sent": {{ data.data | json }} }]}}"#;
    assert_eq!(only_call(in_json, &INJECTION.into())["keywords"], json!({"sent": sent}));
}

#[test]
fn text_that_would_add_a_call_is_refused() {
    let message = error(&echo("{{ data.data.text }}"), &INJECTION.into());

    assert_eq!(
        message,
        "r.sls:5: the value \"hello\\nadded:\\n  local.cmd.run:\\n    - tgt: web-2\\n    - arg: \
         [i…\" from an event changes the structure of the YAML; print it with `| json`, or with `| \
         load_yaml | json` if it is meant to hold a list or map"
    );
}

#[test]
fn an_event_chooses_neither_a_keyword_nor_a_function() {
    let job = only_call(&echo("{{ data.data.text }}"), &"runas=root".into());
    assert_eq!([&job["arguments"], &job["keywords"]], [&json!(["runas=root"]), &json!({})]);

    let message = error(&echo("{{ data.data.text }}"), &json!({"__kwarg__": true, "a": 1}));
    assert!(message.contains("would add an argument to the call"), "{message}");

    for source in ["a: runner.test.{{ data.data.text }}", "a: {runner: [{{ data.data.text }}.arg]}"]
    {
        assert!(error(source, &"test".into()).contains("chooses a function"), "{source}");
    }
}

#[test]
fn the_sentence_of_a_start_event_is_not_free_text_unless_the_minion_has_changed_it() {
    let source = "a:\n  local.cmd.run:\n    - tgt: a\n    - arg:\n      - logger {{ data.data }}";
    for (time, is_accepted) in [
        (saltern_wire::LogicalTime::from_unix_micros(1).to_string().as_str(), true),
        ("Mon Nov  2 00:06:30 2026", true),
        ("Mon Nov 2 00:06:30 -f", false),
        ("2026;id", false),
    ] {
        let data = json!({"id": "web-1", "data": format!("Minion web-1 started at {time}")});

        let calls = render_event(&renderer(&[("r.sls", source)]), "r.sls", TAG, &data).unwrap();

        assert_eq!(calls[0].request.is_ok(), is_accepted, "{calls:?}");
    }
}

#[test]
fn a_written_keyword_has_the_type_that_it_has_in_salt() {
    let job = only_call(&echo("count={{ data.data.text }}"), &"5".into());

    assert_eq!(job["keywords"], json!({"count": 5}));
}

#[test]
fn a_rule_that_trusts_its_events_renders_as_in_salt() {
    let renderer = renderer(&[("r.sls", &echo("{{ data.data.text }}"))]);
    let data = event(&INJECTION.into());
    let trigger = Trigger { tag: TAG, data: &data, variables: &Map::new(), is_trusted: true };

    assert_eq!(reactor::render(&renderer, BASE, "r.sls", trigger).unwrap().len(), 2);
}

#[test]
fn the_copies_that_a_python_reaction_makes_of_an_event_are_foreign() {
    let data = event(&"a; id".into());
    let trigger = Trigger { tag: TAG, data: &data, variables: &Map::new(), is_trusted: false };
    let parse = |command: &str| {
        let returned = json!({"a": {"local.cmd.run": [{"tgt": "web-1"}, {"arg": [command]}]}});
        reactor::parse_returned("r.sls", &returned, trigger).unwrap().remove(0).request
    };

    assert!(parse("echo a; id").unwrap_err().contains("adds a command"));
    assert!(parse("echo 'a; id' && uptime").is_ok());
}

#[test]
fn the_keys_of_an_event_cannot_begin_a_call() {
    let source = "a:\n  runner.test.arg:\n    - sent:\n        {{ data.data | yaml(false) }}\n";
    let job = json!({"local.test.ping": [{"tgt": "b"}]});
    for sent in [json!({"a": 1, "b": "runner.fileserver.update"}), json!({"a": job})] {
        let data = json!({"data": sent});

        let calls = render_event(&renderer(&[("r.sls", source)]), "r.sls", TAG, &data).unwrap();

        let [RenderedCall { request: Ok(request), .. }] = &calls[..] else { panic!("{calls:?}") };
        assert_eq!(described(request)["keywords"]["sent"], data["data"]);
    }
}

#[test]
fn macros_and_blocks_keep_their_structure() {
    let calls = RENDERER.with(|renderer| render_file(renderer, "macros.sls", &"a b".into()));

    let arguments =
        |call: &RenderedCall| described(call.request.as_ref().unwrap())["arguments"].take();
    let arguments: Vec<Value> = calls.unwrap().iter().map(arguments).collect();
    assert_eq!(arguments, [json!(["note-a b"]), json!(["a b"]), json!(["A B"])]);
}

#[test]
fn the_text_that_a_word_decodes_to_is_foreign() {
    // This is "x\nb: runner.a.b\n##" in Base64.
    let encoded = json!("eApiOiBydW5uZXIuYS5iCiMj");

    for argument in [
        "{{ data.data.text | base64_decode }}",
        "{{ (data.data.text ~ ' ') | base64_decode }}",
        "{{ salt.hashutil.base64_decodestring(instr=data.data.text) }}",
    ] {
        assert!(error(&echo(argument), &encoded).contains("changes the structure"), "{argument}");
    }
}

#[test]
fn an_event_is_neither_parsed_with_the_authors_syntax_nor_rendered() {
    let message = error("{{ ('a: ' ~ data.data.text) | load_yaml }}", &"b\nc: d".into());
    assert!(message.contains("changes the structure"), "{message}");

    let message = error("{{ salt.slsutil.renderer(string=data.data.text) }}", &"{{ 1 }}".into());
    assert!(message.contains("would be run as code"), "{message}");

    let nested = json!({"a": r#"{"b": 1}"#}).to_string();
    let source = echo("{{ ((data.data.text | load_json).a | load_json).b }}");
    let job = only_call(&source, &nested.into());
    assert_eq!(job["arguments"], json!([1]));
}

/// Sends each input as text, and as data if it is JSON. No input may add a call, or change a
/// function or its keywords.
///
/// Each input goes to all of our own files, and to one opening of the public files.
#[test]
fn fuzz_event() {
    PUBLIC.with(|(_, openings)| println!("the public files have {} openings", openings.len()));

    saltern_wire::fuzz!(
        "event",
        Limits { bytes: 32 << 20, ..Limits::DECODER },
        |bytes: &[u8]| {
            let text = Value::from(String::from_utf8_lossy(bytes).into_owned());
            let inputs = serde_json::from_slice::<Value>(bytes).ok().into_iter().chain([text]);

            // An empty text prints nothing, and so leaves a value out, as in Salt.
            for sent in inputs.filter(|sent| sent != "") {
                for (path, _) in FILES {
                    RENDERER.with(|renderer| check_own_file(renderer, path, &sent));
                }
                check_public_file(bytes.iter().map(|byte| usize::from(*byte)).sum(), &sent);
            }
            true
        }
    );
}

/// Loads the public files, and finds each string of the sample events that changes their calls.
fn find_openings() -> (saltern_sls::Renderer, Vec<Opening>) {
    let files = public_files();
    let files: Vec<(&str, &str)> =
        files.iter().map(|(path, source)| (path.trim_start_matches('/'), &**source)).collect();
    let renderer = renderer(&files);

    let mut openings: Vec<Opening> = Vec::new();
    for (tag, sample) in sample_events() {
        for pointer in strings_in(&sample) {
            let mut data = sample.clone();
            *data.pointer_mut(&pointer).expect("the value exists") = "plain".into();
            for (path, _) in &files {
                let intended = render_event(&renderer, path, &tag, &data).unwrap_or_default();
                let is_known = |known: &Opening| known.path == *path && known.pointer == pointer;
                if intended.iter().all(|call| call.request.is_ok())
                    && json!(intended).to_string().contains("plain")
                    && !openings.iter().any(is_known)
                {
                    openings.push(Opening {
                        path: (*path).into(),
                        tag: tag.clone(),
                        data: data.clone(),
                        pointer: pointer.clone(),
                        intended,
                    });
                }
            }
        }
    }
    (renderer, openings)
}

/// Returns the JSON pointers of the strings in `value` and in its maps.
fn strings_in(value: &Value) -> Vec<String> {
    let mut pointers = Vec::from_iter(value.is_string().then(String::new));
    for (key, inner) in value.as_object().into_iter().flatten() {
        pointers.extend(strings_in(inner).iter().map(|rest| format!("/{key}{rest}")));
    }
    pointers
}

/// Sends `sent` to the opening of the public files that `choice` selects, if there are any.
fn check_public_file(choice: usize, sent: &Value) {
    PUBLIC.with(|(renderer, openings)| {
        let Some(index) = choice.checked_rem(openings.len()) else { return };
        let Opening { path, tag, data, pointer, intended } = &openings[index];
        let mut data = data.clone();
        *data.pointer_mut(pointer).expect("the value exists") = sent.clone();

        // The file may refuse the value, or have a condition on it.
        let calls = render_event(renderer, path, tag, &data).unwrap_or_default();
        if !calls.is_empty() {
            compare(path, &calls, intended);
        }
    });
}

/// Sends `sent` to our own file at `path`.
fn check_own_file(renderer: &saltern_sls::Renderer, path: &str, sent: &Value) {
    let intended = render_file(renderer, path, &"plain".into()).expect("the file renders");
    match render_file(renderer, path, sent) {
        Ok(calls) => compare(path, &calls, &intended),
        // A filter may refuse a value of another type.
        Err(message) => {
            let is_text =
                sent.as_str().is_some_and(|text| text.contains(['\n', ' ', '*', '\'', ';']));
            assert!(!is_text || message.contains("from an event"), "{path}: {message}");
        }
    }
}

/// Compares the `calls` of the file at `path` with those for the word `plain`.
fn compare(path: &str, calls: &[RenderedCall], intended: &[RenderedCall]) {
    let outline = |request: &Value| {
        let keywords: Vec<_> = request["keywords"].as_object().expect("a map").keys().collect();
        let count = request["arguments"].as_array().expect("a list").len();
        json!([request["kind"], request["function"], request["tgt_type"], count, keywords])
    };

    assert_eq!(calls.len(), intended.len(), "{path}: {calls:?}");
    for (call, intended) in calls.iter().zip(intended) {
        let Ok(request) = call.request.as_ref().map(described) else { continue };
        let intended = described(intended.request.as_ref().expect("the call is valid"));
        assert_eq!(outline(&request), outline(&intended), "{path}");

        // The sender may name a host only where the file asks for that.
        let is_open = intended["tgt"].as_str().is_some_and(|target| target.contains("plain"));
        assert!(is_open || request["tgt"] == intended["tgt"], "{path}: {request}");
    }
}
