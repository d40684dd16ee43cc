//! Sends each source of foreign values to each kind of template.

use super::{highstate, renderer};
use saltern_sls::compile::High;
use saltern_sls::data::{Value as Data, to_json};
use saltern_sls::orchestration::{self, Source};
use saltern_sls::reactor::{self, Trigger};
use saltern_sls::{BASE, SourceKind, pillar};
use saltern_wire::reaction::Request;
use saltern_wire::{Map, catalog};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::Command;

/// A kind of template.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    State,
    ManagedFile,
    Pillar,
    Orchestration,
    MachineMap,
    Reaction,
}

const KINDS: [Kind; 6] = [
    Kind::State,
    Kind::ManagedFile,
    Kind::Pillar,
    Kind::Orchestration,
    Kind::MachineMap,
    Kind::Reaction,
];

/// The way in which a source reaches a kind of template.
enum Route {
    /// The template reads the value itself.
    Direct,
    /// Another template reads the value, and passes it on in the pillar.
    Through(Kind),
    /// The template cannot read the value.
    None,
}

/// Every file of the product that starts to render a template, with the kinds that it renders.
const RENDERING_FILES: [(&str, &[Kind]); 16] = [
    ("cluster/render/src/worker/preview/inputs.rs", &[Kind::ManagedFile]),
    ("pubsub/sls/src/compile/gather.rs", &[Kind::State, Kind::Orchestration]),
    ("pubsub/sls/src/ext_pillar/file_tree.rs", &[Kind::Pillar]),
    // `slsutil.renderer` and the renderer itself serve all kinds.
    ("pubsub/sls/src/jinja/functions.rs", &KINDS),
    ("pubsub/sls/src/jinja/mod.rs", &KINDS),
    ("pubsub/sls/src/orchestration.rs", &[Kind::MachineMap]),
    ("pubsub/sls/src/pillar.rs", &[Kind::Pillar]),
    ("pubsub/sls/src/reactor/mod.rs", &[Kind::Reaction]),
    ("pubsub/sls/src/top.rs", &[Kind::State, Kind::Pillar]),
    ("minion/states/src/assess/compare.rs", &[Kind::State]),
    ("minion/states/src/assess/grains.rs", &[Kind::State]),
    ("minion/states/src/assess/render.rs", &[Kind::State]),
    ("minion/states/src/assess/template.rs", &[Kind::ManagedFile]),
    ("minion/states/src/run/engine.rs", &[Kind::ManagedFile]),
    ("minion/states/src/run/rendering.rs", &[Kind::State]),
    // A roster has neither grains nor a pillar, and no masters to ask.
    ("ops/ssh/src/template.rs", &[]),
];

/// The modules that can ask the masters, but return nothing that another host has written.
const MODULES_WITHOUT_FOREIGN_RESULTS: &str = "agent beacons config cp defaults event grains \
    hashutil jinja key log machine match network pillar random saltutil schedule sdb slsutil state \
    statistics status vault";

/// Returns the source that follows `source`, so that a new one cannot be left out.
fn next(source: SourceKind) -> Option<SourceKind> {
    match source {
        SourceKind::Grain => Some(SourceKind::Mine),
        SourceKind::Mine => Some(SourceKind::Event),
        SourceKind::Event => Some(SourceKind::Beacon),
        SourceKind::Beacon => Some(SourceKind::Peer),
        SourceKind::Peer => Some(SourceKind::Runner),
        SourceKind::Runner => None,
    }
}

/// The table: how each source reaches each kind of template.
fn route(source: SourceKind, kind: Kind) -> Route {
    use {Kind::*, SourceKind::*};
    match (source, kind) {
        (
            Mine | Peer | Runner,
            State | ManagedFile | Pillar | Orchestration | MachineMap | Reaction,
        )
        | (Grain, Pillar | Orchestration | MachineMap)
        | (Event | Beacon, Reaction) => Route::Direct,
        // A minion's own grains are not foreign to it, but those of the orchestration minion are.
        (Grain, State | ManagedFile) => Route::Through(Orchestration),
        (Event | Beacon, State | ManagedFile | Pillar | Orchestration | MachineMap) => {
            Route::Through(Reaction)
        }
        // A reaction has only the grain `id` of the masters.
        (Grain, Reaction) => Route::None,
    }
}

/// Returns the expression that reads `source`, and the words with which a refusal names it.
fn reading(source: SourceKind) -> (&'static str, &'static str) {
    match source {
        SourceKind::Grain => ("grains.x", "from a grain"),
        SourceKind::Mine => ("salt['mine.get']('*', 'x')['web-5']", "from the mine (minion web-5)"),
        SourceKind::Event => ("data.x", "from an event"),
        SourceKind::Beacon => ("data.x", "from a beacon"),
        SourceKind::Peer => {
            ("salt['publish.publish']('*', 'a.b')['web-5']", "from a peer call (minion web-5)")
        }
        SourceKind::Runner => ("salt['saltutil.runner']('a.b')['web-5']", "from a runner's result"),
    }
}

/// One value that one source has sent.
struct Case<'a> {
    source: SourceKind,
    sent: &'a Value,
}

impl Case<'_> {
    /// Renders `body` as a template of `kind`, with the sent value in the variable `x`. Returns
    /// `None` if the source cannot reach that kind.
    fn run(&self, kind: Kind, body: &str) -> Option<Result<Value, String>> {
        let (expression, pillar) = match route(self.source, kind) {
            Route::Direct => (reading(self.source).0, json!({})),
            Route::Through(first) => ("pillar.x", self.pillar_from(first)),
            Route::None => return None,
        };
        Some(self.render(kind, &format!("{{% set x = {expression} %}}{body}"), pillar))
    }

    /// Returns the pillar in which a template of `kind` passes the sent value on.
    fn pillar_from(&self, kind: Kind) -> Value {
        let function = if kind == Kind::Reaction { "runner.state.orch" } else { "salt.state" };
        let body = format!("a: {{{function}: [pillar: {{x: {{{{ x | json }}}} }}]}}");
        self.run(kind, &body).expect("there is a route").expect("it renders")[0]["pillar"].take()
    }

    /// Returns the data of a rendered `template`: the arguments of each of its states or calls, or
    /// else its YAML.
    fn render(&self, kind: Kind, template: &str, pillar: Value) -> Result<Value, String> {
        let is_on_master = !matches!(kind, Kind::State | Kind::ManagedFile);
        let options =
            json!({"id": "db-1", "__role": if is_on_master { "master" } else { "minion" }});
        let renderer = renderer(template, [json!({"x": self.sent}), pillar, options], self.sent);

        let data = match kind {
            Kind::State => return highstate(&renderer).map(Value::from),
            Kind::ManagedFile => {
                // A file is text, and has structure only where its template parses some.
                let (start, body) = template.split_once("%}").expect("a tag sets x");
                let text = format!(
                    "{start}%}}{{% load_yaml as a %}}{body}{{% endload %}}{{{{ a | json }}}}"
                );
                let rendered = renderer.render_file(BASE, "a", &text, &Data::UNDEFINED);
                rendered.map(|json| serde_json::from_str(&json).expect("it is JSON"))
            }
            Kind::Pillar => pillar::gather(&renderer, None).map(|pillar| to_json(&pillar.data)),
            Kind::Orchestration => {
                let high = orchestration::gather(&renderer, BASE, &Source::Sls(vec!["a".into()]));
                let low = high.and_then(High::compile).map_err(|mut errors| errors.remove(0));
                low.map(|low| to_json(&low.show()))
            }
            Kind::MachineMap => orchestration::render_map(&renderer, BASE, "a.sls"),
            Kind::Reaction => {
                let tag = if self.source == SourceKind::Beacon { "salt/beacon/a/b" } else { "a/b" };
                let data = json!({"x": self.sent});
                let trigger =
                    Trigger { tag, data: &data, variables: &Map::new(), is_trusted: false };
                let calls = reactor::render(&renderer, BASE, "a.sls", trigger);
                let calls = calls.map_err(|error| error.to_string())?.into_iter();
                let keywords = |request| match request {
                    Request::Job(job) => Value::from(job.keywords),
                    Request::Runner(call) => Value::from(call.keywords),
                };
                return calls.map(|call| call.request.map(keywords)).collect();
            }
        };
        data.map_err(|error| error.to_string())
    }
}

/// Returns a template of `kind` with one entry, whose argument `value` is `printed`.
fn printing(kind: Kind, printed: &str) -> String {
    let function = if kind == Kind::Reaction { "runner.test.arg" } else { "test.nop" };
    format!("a:\n  {function}:\n    - value: {printed}\n")
}

/// Returns a template of `kind` whose state or job runs `command`, if that kind can have one.
fn running(kind: Kind, command: &str) -> Option<String> {
    match kind {
        Kind::State => Some(format!("a:\n  cmd.run:\n    - name: {command}\n")),
        Kind::Orchestration => Some(format!(
            "a:\n  salt.function:\n    - name: cmd.run\n    - tgt: b\n    - arg:\n      - {command}\n"
        )),
        Kind::Reaction => {
            Some(format!("a:\n  local.cmd.run:\n    - tgt: b\n    - arg:\n      - {command}\n"))
        }
        Kind::ManagedFile | Kind::Pillar | Kind::MachineMap => None,
    }
}

#[test]
fn no_source_becomes_syntax_in_any_kind_of_template() {
    let structure = json!("10.0.0.1\nextra:\n  cmd.run:\n    - name: touch /tmp/x");
    let command = json!("x;cd ..;cd tmp;id -u >won");

    for source in std::iter::successors(Some(SourceKind::Grain), |source| next(*source)) {
        for kind in KINDS {
            let refuses = |sent: &Value, body: &str, remedy: &str| {
                let Some(result) = (Case { source, sent }).run(kind, body) else { return };
                let parts = [&sent.to_string()[..9], reading(source).1, remedy];
                let is_named = |error: &String| parts.iter().all(|part| error.contains(part));
                assert!(result.as_ref().is_err_and(is_named), "{source:?}, {kind:?}: {result:?}");
            };

            refuses(&structure, &printing(kind, "{{ x }}"), "`| json`");
            refuses(&command, &printing(kind, "{{ salt['cmd.run']('ls ' ~ x) }}"), "`| quote`");
            refuses(&json!("cmd.run_all"), &printing(kind, "{{ salt[x]() }}"), "with `if`");
            if let Some(body) = running(kind, "chmod 644 {{ x }}") {
                refuses(&command, &body, "`| quote`");
                refuses(&json!("1.5.0 beta"), &body, "`| quote`");
            }
        }
    }
}

#[test]
fn honest_values_arrive_from_every_source_in_every_kind_of_template() {
    let key = "-----BEGIN KEY-----\nab: c\n-----END KEY-----\n";
    let event = json!({"id": "web-5", "data": "Minion web-5 started: it's up", "n": [1, -2]});

    for source in std::iter::successors(Some(SourceKind::Grain), |source| next(*source)) {
        for kind in KINDS {
            let accepts = |sent: &Value, body: &str| {
                let result = Case { source, sent }.run(kind, body)?;
                Some(result.unwrap_or_else(|error| panic!("{source:?}, {kind:?}: {error}")))
            };

            for (sent, printed) in [
                (json!("1.5.0~rc1"), "{{ x }}"),
                (json!("disk is full"), "{{ x }}"),
                (json!(["a b", {"c": 1}]), "{{ x }}"),
                (json!(key), "|\n        {{ x | indent(8) }}"),
                (event.clone(), "{{ x | json }}"),
            ] {
                let Some(data) = accepts(&sent, &printing(kind, printed)) else { continue };
                let value = data.pointer("/0/value").or(data.pointer("/a/test.nop/0/value"));
                assert_eq!(value, Some(&sent), "{source:?}, {kind:?}");
            }

            for (sent, command) in [
                ("1.5.0~rc1", "echo {{ x }} > /etc/shop-version"),
                ("1.5.0 beta", "echo {{ x | quote }} > /etc/shop-version"),
                ("x;cd ..;id -u >won", "chmod 644 {{ x | quote }}"),
            ] {
                running(kind, command).and_then(|body| accepts(&sent.into(), &body));
            }
        }
    }
}

#[test]
fn a_mine_value_stays_foreign_from_the_pillar_to_the_minion() {
    let case = Case { source: SourceKind::Mine, sent: &json!("a\nb: test.nop") };
    let pillar = case.run(Kind::Pillar, "x: {{ x | json }}").unwrap().unwrap();

    let result = case.render(Kind::State, &printing(Kind::State, "{{ pillar.x }}"), pillar.clone());
    assert!(result.unwrap_err().contains("from the mine (minion web-5) changes the structure"));

    let keys = case.render(Kind::State, &printing(Kind::State, "{{ pillar | list }}"), pillar);
    assert_eq!(keys.unwrap()[0]["value"], json!(["x"]));
}

#[test]
fn the_schedules_in_a_pillar_are_checked_and_keep_their_marks() {
    let case = Case { source: SourceKind::Mine, sent: &json!("a;id") };
    let scheduling =
        |call: &str| case.run(Kind::Pillar, &format!("schedule: {{a: {{ {call} }} }}"));

    let refusal = scheduling("function: cmd.run, args: ['ping {{ x }}']").unwrap().unwrap_err();
    assert!(refusal.contains("adds a command"), "{refusal}");

    let mut pillar =
        scheduling("function: state.apply, kwargs: {pillar: {x: {{ x }} }}").unwrap().unwrap();
    let state = running(Kind::State, "ping {{ pillar.x }}").unwrap();
    let result =
        case.render(Kind::State, &state, pillar["schedule"]["a"]["kwargs"]["pillar"].take());
    assert!(result.unwrap_err().contains("adds a command"));
}

#[test]
fn what_a_state_takes_from_the_pillar_later_is_checked_too() {
    let case = Case { source: SourceKind::Mine, sent: &json!("a;id {{ 1 }}") };
    let pillar = case.run(Kind::Pillar, "x: {{ ('echo ' ~ x) | json }}").unwrap().unwrap();

    for (state, reason) in [
        ("a: {file.managed: [contents_pillar: x, template: jinja]}", "as code"),
        ("a: {cmd.run: [name: '__slot__:salt:pillar.get(x)']}", "adds a command"),
    ] {
        let refusal = case.render(Kind::State, state, pillar.clone()).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    assert!(case.render(Kind::State, "a: {file.managed: [contents_pillar: x]}", pillar).is_ok());
}

#[test]
fn a_slot_for_the_pillar_is_checked_however_it_is_written() {
    let case = Case { source: SourceKind::Mine, sent: &json!("a;id {{ 1 }}") };
    let body = "{x: {{ ('echo ' ~ x) | json }}, own: uptime}";
    let pillar = case.run(Kind::Pillar, body).unwrap().unwrap();
    let render = |state: &str, slot: &str| {
        let state = state.replace("SLOT", &format!("'__slot__:salt:{slot}'"));
        case.render(Kind::State, &state, pillar.clone())
    };

    for (slot, reason) in [
        ("pillar.get(default=a, key=x)", "adds a command"),
        ("pillar.get(key = x)", "adds a command"),
        ("pillar.get (x)", "adds a command"),
        ("pillar.fetch(x)", "adds a command"),
        ("pillar.get(x) ~ b", "is a slot"),
        ("pillar.item(x).x", "is a slot"),
        ("config.option(x)", "is a slot"),
    ] {
        let refusal = render("a: {cmd.run: [name: SLOT]}", slot).unwrap_err();
        assert!(refusal.contains(reason), "{slot}: {refusal}");
        assert!(render("a: {cmd.run: [name: cat, stdin: SLOT]}", slot).is_ok(), "{slot}");
    }
    assert!(render("a: {cmd.run: [name: SLOT]}", "pillar.get(own) ~ b").is_ok());

    let with_context = "a: {file.managed: [template: jinja, context: {v: SLOT}]}";
    assert!(render(with_context, "pillar.get(x)").unwrap_err().contains("is a slot"));
    assert!(render(with_context, "pillar.get(own)").is_ok());
}

#[test]
fn contents_from_the_pillar_are_checked_with_any_delimiter() {
    let case = Case { source: SourceKind::Mine, sent: &json!("a {{ 1 }}") };
    let pillar = case.run(Kind::Pillar, "x: {b: {{ x | json }} }").unwrap().unwrap();
    let state = "a: {file.managed: [contents_pillar: x/b, contents_delimiter: /, template: jinja]}";

    let refusal = case.render(Kind::State, state, pillar).unwrap_err();

    assert!(refusal.contains("as code"), "{refusal}");
}

#[test]
fn the_context_of_a_script_stays_foreign_on_another_host() {
    let arguments = "[tgt: b, args: [source: 'salt://a', context: {v: {{ x | json }} }]]";
    for (source, kind, body) in [
        (SourceKind::Event, Kind::Reaction, format!("a: {{local.cmd.script: {arguments} }}")),
        (
            SourceKind::Mine,
            Kind::Orchestration,
            "a: {cmd.script: [context: {v: {{ x | json }} }]}".into(),
        ),
    ] {
        let sent = json!("a;id");
        let calls = Case { source, sent: &sent }.run(kind, &body).unwrap().unwrap();
        let context = saltern_sls::data::from_json(&calls[0]["context"], true);

        let minion = renderer("", [json!({}), json!({}), json!({})], &sent);
        let refusal = minion.render_command(BASE, "a", "echo {{ v }}", &context).unwrap_err();
        assert!(refusal.message.contains("adds a command"), "{refusal}");
    }
}

#[test]
fn the_pillar_of_a_script_stays_foreign_on_another_host() {
    let arguments = "[tgt: b, args: [source: 'salt://a', pillar: {v: {{ x | json }} }]]";
    let body = format!("a: {{local.cmd.script: {arguments} }}");
    let sent = json!("a;id");
    let case = Case { source: SourceKind::Event, sent: &sent };
    let calls = case.run(Kind::Reaction, &body).unwrap().unwrap();
    let variables = saltern_sls::data::from_json(&json!({"pillar": calls[0]["pillar"]}), true);

    let minion = renderer("", [json!({}), json!({}), json!({})], &sent);
    let refusal = minion.render_command(BASE, "a", "echo {{ pillar.v }}", &variables).unwrap_err();
    assert!(refusal.message.contains("adds a command"), "{refusal}");
}

#[test]
fn a_minions_own_grains_are_not_foreign_to_it() {
    let case = Case { source: SourceKind::Grain, sent: &json!("a b") };

    let pillar = case.run(Kind::Pillar, "x: {{ x }}").unwrap();

    assert_eq!(pillar, Ok(json!({"x": "a b"})));
}

#[test]
fn a_stock_minion_gets_no_foreign_syntax_in_its_pillar() {
    let for_stock = |sent: &str| {
        let pillar =
            Case { source: SourceKind::Event, sent: &sent.into() }.pillar_from(Kind::Reaction);
        let keywords = Map::from_iter([("pillar".to_owned(), pillar)]);
        let call = saltern_wire::function::Invocation { keywords, ..Default::default() };
        saltern_sls::unguarded_call(call).map(|mut call| call.keywords["pillar"].take())
    };

    assert_eq!(for_stock("started at 12:00"), Ok(json!({"x": "started at 12:00"})));
    for sent in ["a\nb", "a;id", "$(id)", "a: b", "it's"] {
        assert!(for_stock(sent).unwrap_err().message.contains("could become syntax"), "{sent}");
    }
}

/// A new caller of the renderer may be a new kind of template, which needs a column in [`route`].
#[test]
fn every_place_that_renders_templates_has_been_decided() {
    let calls = r"(\.|Renderer::)render_(sls|document|file|text|command|value)\b";
    let found = Command::new("grep")
        .args(["-rlE", "--include=*.rs", "--exclude-dir=tests", "--exclude=tests.rs", calls])
        .args(["cluster", "store", "pubsub", "minion", "ops"])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .output()
        .expect("grep runs");

    let found: BTreeSet<&str> = str::from_utf8(&found.stdout).unwrap().lines().collect();
    assert_eq!(found, RENDERING_FILES.iter().map(|(path, _)| *path).collect());
}

/// Only the agent and the state engine hear from other hosts. A new module of theirs may be a new
/// source, which needs a [`SourceKind`].
#[test]
fn every_module_that_hears_from_other_hosts_has_been_decided() {
    let undecided = catalog::all().filter(|entry| {
        let module = entry.name.split('.').next();
        entry.runner != catalog::Runner::Module
            && SourceKind::of_function(entry.name).is_none()
            && !MODULES_WITHOUT_FOREIGN_RESULTS.split(' ').any(|known| Some(known) == module)
    });

    assert_eq!(Vec::from_iter(undecided.map(|entry| entry.name)), [""; 0]);
}

#[test]
fn event_data_keeps_its_marks_in_the_pillar_of_a_rollout() {
    let case = Case { source: SourceKind::Beacon, sent: &json!("a; reboot") };
    let body = "a: {runner.rollout.run: [tgt: db-1, pillar: {x: {{ x | json }} }]}";

    let calls = case.run(Kind::Reaction, body).expect("there is a route").expect("it renders");

    assert!(calls[0]["pillar"].get(saltern_wire::pillar::MARKS_KEY).is_some(), "{calls}");
}
