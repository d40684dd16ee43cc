//! Tests of trying reaction files on sample events.

use super::samples::Sample;
use crate::convert_master;
use crate::tests::directory;
use saltern_model::event_types::{EVENT_TYPES, Source};
use saltern_salt_config::convert::Class::{self, Differs, Unchecked, Unsupported};
use saltern_salt_config::{Role, read};

const PING: &str = "ping: {local.test.ping: [tgt: web-1]}";
const RETURNS: &str = "salt/job/*/ret/*";
const HOOK: &str = "salt/netapi/hook/deploy";

/// Imports a rule for `tag` with the files `a.sls` and `b.sls`. Checks the class, the line and a
/// part of the text of every finding about those files.
#[track_caller]
fn check(tag: &str, [a, b]: [&str; 2], expected: &[(Class, usize, &str)]) {
    let main = format!("file_roots: {{base: [TMP/salt]}}\nreactor: ['{tag}': ['TMP/r/[ab].sls']]");
    let dir = directory(&[
        ("etc/master", &main),
        ("r/a.sls", a),
        ("r/b.sls", b),
        ("salt/prepare.sls", "a: {salt.state: [tgt: a, highstate: true]}"),
    ]);

    let salt = read(&dir.path().join("etc"), Role::Master).unwrap();
    let mut found = convert_master(&salt, &|_| Ok(())).config.findings;

    found.retain(|finding| finding.key.ends_with(".sls"));
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (finding, (class, line, text)) in found.iter().zip(expected) {
        assert_eq!((finding.class, finding.line), (*class, Some(*line)), "{finding}");
        assert!(finding.consequence.contains(text), "{finding}");
    }
}

fn command(line: &str) -> String {
    format!("run:\n  local.cmd.run:\n    - tgt: web*\n    - arg:\n      - {line}\n")
}

fn when(condition: &str, body: &str) -> String {
    format!("{{% if {condition} %}}\n{body}\n{{% endif %}}")
}

#[test]
fn every_type_of_event_has_a_sample_and_unsent_tags_have_none() {
    let all = Sample::matching("*");
    for kind in EVENT_TYPES.iter().filter(|kind| kind.source == Source::Log) {
        assert!(all.iter().any(|sample| sample.is(kind.tag)), "{}", kind.tag);
    }

    for pattern in [
        "salt/beacon/db[0-9]/inotify//etc/*",
        "salt/beacon/*/load/",
        "minion_start",
        HOOK,
        "shop/*",
    ] {
        assert_eq!(Sample::matching(pattern).len(), 1, "{pattern}");
    }
    for pattern in ["salt/cloud/*/deploying", "minion/refresh/*", "salt/fileserver/gitfs/update"] {
        assert!(Sample::matching(pattern).is_empty(), "{pattern}");
    }
}

#[test]
fn text_in_a_command_is_named_unless_it_is_quoted() {
    let bare = command("echo {{ data[\"data\"][\"version\"] }} > /etc/shop-version");

    check("shop/deploy", [&bare, ""], &[(Differs, 1, "`| quote`")]);
    check("shop/deploy", [&bare, ""], &[(Differs, 1, "which is a security risk")]);
    check("shop/deploy", [&bare.replace(" }}", " | quote }}"), ""], &[]);
    check("salt/minion/*/start", [&command("logger {{ data.id }} {{ data.data }}"), ""], &[]);
}

#[test]
fn every_branch_is_tried_with_the_data_that_it_reads() {
    let source = format!(
        "{{% set post = data.get('post', {{}}) %}}\n{{% if post.ref == 'a' %}}\n{PING}\n\
         {{% elif post.ref.endswith('main') %}}{{% for commit in post.commits %}}\n{}\
         {{% endfor %}}{{% endif %}}",
        command("notify {{ commit.author.name }}")
    );

    check(HOOK, [&source, ""], &[(Differs, 5, "`| quote`")]);
}

#[test]
fn a_loop_is_tried_without_its_filter_and_a_call_that_is_never_reached_is_named() {
    let over = |states: &str| {
        format!("{{% for s in {states} %}}\n{}{{% endfor %}}", command("log {{ s.comment }}"))
    };

    check("a", [&over("data.data.values() if not s.result"), ""], &[(Differs, 2, "`| quote`")]);
    check("a", [&over("data.data | reject"), ""], &[(Unchecked, 3, "no sample event leads")]);
}

#[test]
fn a_warning_of_the_renderer_is_named() {
    let source = format!("\n{}", when("[0] | select", PING));

    check("a", [&source, ""], &[(Class::Ignored, 2, "counts as true; add `| list`")]);
}

#[test]
fn the_part_of_a_tag_that_a_sender_chooses_is_free_text() {
    check("shop/*", [&command("log {{ tag }}"), ""], &[(Differs, 1, "`| quote`")]);
    check("shop/order", [&command("log {{ tag }}"), ""], &[]);
}

#[test]
fn an_event_that_is_passed_on_is_named_only_if_it_can_have_free_text() {
    let source = "prepare:\n  runner.state.orchestrate:\n    - args:\n      - mods: prepare\n      \
                  - pillar: {event: {{ data | json }}}";
    let job = source.replace("runner.state.orchestrate:", "local.state.apply:\n    - tgt: a");

    check("salt/minion/*/start", [source, ""], &[]);
    check("disk/full", [source, ""], &[(Unchecked, 1, "templates that were not tried")]);
    check("disk/full", [&job, ""], &[(Differs, 1, "a stock minion")]);
}

#[test]
fn only_a_call_that_repeats_itself_is_a_cycle() {
    let next = when("data['fun'] == 'test.echo'", "next: {local.state.apply: [tgt: web-1]}");
    let alarm = when("data['fun'] == 'state.apply' and data['retcode'] != 0", &command("true"));
    let accept = when("data.act == 'pend'", "a: {wheel.key.accept: [match: {{ data.id }}]}");

    check(RETURNS, [&next, &alarm], &[]);
    check("salt/auth", [&accept, ""], &[]);
    check(RETURNS, [&when("not data.success", PING), ""], &[(Differs, 2, "`recursive: true`")]);
}

#[test]
fn the_checks_of_a_webhooks_credentials_are_named() {
    let signed = "salt['hashutil.github_signature'](data['body'], 'the-secret', \
                  data['headers'].get('X-Hub-Signature-256', 'sha256=0'))";
    let token = when("data.headers['X-Gitlab-Token'] == 'a'", PING);

    check(HOOK, [&when(signed, PING), ""], &[(Unsupported, 1, "remove the check")]);
    check(HOOK, [&token, ""], &[(Differs, 1, "lacks `X-Gitlab-Token`")]);
    check(HOOK, [&when("data.body", PING), ""], &[(Differs, 1, "read `post` instead")]);
}

#[test]
fn differences_of_reaction_files_are_named() {
    check("a", [PING, PING], &[(Differs, 1, "has the ID ping")]);
    for (source, class, text) in [
        ("a: {local.a.b: [tgt: a], local.c.d: [tgt: a]}", Differs, "has the ID a"),
        ("a: {local.a.b: [tgt: a, batch: 1]}", Differs, "Saltern obeys them"),
        ("a: {local.a.b: [tgt: a, expr_form: grain]}", Unsupported, "use tgt_type"),
        ("a: {local.a.b: [tgt: [a, or, b], tgt_type: compound]}", Unsupported, "tgt"),
        ("a: {local.a.{{ data.data.name }}: [tgt: a]}", Unsupported, "trust_data"),
        ("a: {local.a.b: [tgt: {{ grains.id }}]}", Differs, "Salt's master"),
        ("a: {local.a.b: [tgt: {{ salt['cmd.run']('id') }}]}", Unchecked, "runs no function"),
        ("include: [b]", Unsupported, "cannot use `include`"),
        ("#!mako|yaml\n", Unsupported, "cannot render a reaction file"),
        ("#!py\n", Unchecked, "a call is skipped for an event"),
        ("{% endif %}", Unsupported, "a push needs --force"),
    ] {
        check("a", [source, ""], &[(class, 1, text)]);
    }
}

#[test]
fn differences_of_events_are_named() {
    check("salt/minion/*", [PING, ""], &[(Differs, 1, "salt/minion/<id>/refresh")]);
    check("salt/auth", [PING, ""], &[(Differs, 1, "whenever a minion connects")]);
    check("salt/key", [&when("data.act == 'accepted'", PING), ""], &[(Differs, 1, "`accept`")]);
    check(RETURNS, [&when("data.out == 'a'", PING), ""], &[(Differs, 1, "no field `out`")]);
}

mod long {
    use super::super::offline;
    use super::*;
    use saltern_model::automation::{self, DefinitionKind};
    use saltern_sls::reactor::{self, Trigger};
    use saltern_wire::reaction::Request;
    use saltern_wire::target::Glob;
    use saltern_wire::{Map, Value};
    use serde_json::json;
    use std::process::Command;

    const SALT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../jepsen/salt");

    const FILES: [(&str, &str); 6] = [
        (
            "etc/master",
            "reactor:\n- '*': TMP/r/all.sls\n- salt/auth: TMP/r/accept.sls\n\
             - salt/job/*/ret/*: [TMP/r/alarm.sls, TMP/r/absent.sls]\n\
             - salt/job/*/ret/*: TMP/r/alarm.sls\n- '*start': [TMP/r/start.sls, TMP/r/log.sls]",
        ),
        ("r/all.sls", "all: {runner.test.arg: [args: [of: {{ tag|json }}, is: {{ data|json }}]]}"),
        (
            "r/accept.sls",
            "{% if data.act == 'pend' %}\n\
             accept: {wheel.key.accept: [args: [match: {{ data.id }}]]}\n{% endif %}",
        ),
        (
            "r/alarm.sls",
            "{% if data.retcode != 0 %}\n\
             alarm: {local.test.echo: [tgt: db-1, arg: [{{ data.fun }}]]}\n{% endif %}",
        ),
        ("r/start.sls", "start: {local.state.apply: [tgt: {{ data.id }}, args: [mods: web]]}"),
        ("r/log.sls", "log: {local.cmd.run: [tgt: db-1, arg: ['logger {{ data.data }}']]}"),
    ];

    /// Returns the tag and the data of every event that was recorded from stock Salt, and of a
    /// sample of each of its types.
    fn events() -> Vec<(String, Value)> {
        let mut events = Vec::new();
        for entry in std::fs::read_dir(format!("{SALT}/automation")).unwrap() {
            let path = entry.unwrap().path();

            // The masters refuse forged events, so no rule gets those.
            let is_case = path.extension().is_some_and(|extension| extension == "case");
            if !is_case || path.ends_with("event-forged.case") {
                continue;
            }

            let text = std::fs::read_to_string(path).unwrap();
            let answer = text.split("\n@@ ").find_map(|section| section.strip_prefix("answer\n"));
            let answer = answer.unwrap().replace("{time}", "Mon Nov 23 00:06:30 2026");
            for event in saltern_salt_config::items(&answer.parse::<Value>().unwrap()["events"]) {
                events.push((event["tag"].as_str().unwrap().to_owned(), event["data"].clone()));
            }
        }
        assert!(events.len() > 30, "the recorded events were not found");

        for sample in Sample::matching("*").into_iter().filter(Sample::is_in_salt) {
            events.push((sample.tag.clone(), sample.data(&[], "disk is full")));
        }
        events
    }

    /// Returns a request in the form that `jepsen/salt/reactions` prints.
    fn described(request: Request) -> Value {
        match request {
            Request::Job(job) => json!({
                "kind": "local", "function": job.function, "arguments": job.arguments,
                "keywords": job.keywords, "tgt": job.target.expression,
                "tgt_type": job.target.kind.as_str(),
            }),
            Request::Runner(call) => json!({
                "kind": call.client, "function": call.function, "arguments": call.arguments,
                "keywords": call.keywords,
            }),
        }
    }

    fn output_of(command: &mut Command) -> String {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn an_imported_reactor_makes_the_calls_of_stock_salt_for_every_type_of_event() {
        let dir = directory(&FILES);
        let events = events();
        std::fs::write(dir.path().join("events"), json!(events).to_string()).unwrap();
        let salt = read(&dir.path().join("etc"), Role::Master).unwrap();

        let imported = convert_master(&salt, &|_| Ok(()));
        let roots = serde_json::from_value(imported.config.keys["reactor_roots"]["base"].clone());
        let (renderer, _imports) = offline::renderer(roots.unwrap(), Map::new());
        let definitions = automation::parse(&imported.automation.into()).unwrap();
        let calls_for = |tag: &str, data: &Value| {
            let trigger = Trigger { tag, data, variables: &Map::new(), is_trusted: false };
            let mut calls = Vec::new();
            for definition in &definitions {
                let DefinitionKind::Rule(rule) = &definition.kind else { continue };
                for file in rule.files.iter().filter(|_| Glob::new(&rule.tag).matches(tag)) {
                    calls.extend(reactor::render(&renderer, "base", file, trigger).unwrap());
                }
            }
            calls.into_iter().map(|call| described(call.request.unwrap())).collect::<Vec<_>>()
        };

        for version in ["3006", "3008"] {
            let python = output_of(Command::new(format!("{SALT}/setup")).arg(version));
            let mut replay = Command::new(python.trim());
            replay.arg(format!("{SALT}/reactions")).args(["--replay", "etc/master", "events"]);
            let theirs = output_of(replay.current_dir(dir.path()));
            let theirs: Vec<Vec<Value>> = serde_json::from_str(&theirs).unwrap();

            assert_eq!(theirs.len(), events.len());
            for ((tag, data), mut theirs) in events.iter().zip(theirs) {
                let mut ours = calls_for(tag, data);
                for calls in [&mut ours, &mut theirs] {
                    calls.sort_by_key(|call| call["function"].to_string());
                }
                assert_eq!(ours, theirs, "Salt {version}: {tag}");
            }
        }
    }
}
