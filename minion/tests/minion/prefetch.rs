//! Tests that a state run fetches its inputs before its first state (P16), and that an input which
//! is missing or broken in the tree fails only its own state.

use crate::files::{FakeFileMaster, NO_FAULT, large_content};
use saltern_minion::modules::{Context, Invocation};
use saltern_sls::data::{from_json, pack};
use saltern_states::masters::{Masters, Pending, Request, RequestError, Response};
use saltern_states::{Engine, RunLocation, StateSettings};
use saltern_system::clock::SystemClock;
use saltern_wire::fetch::ObjectName;
use saltern_wire::pillar::{Pillar, PillarPart};
use saltern_wire::plan::FAULTY_KEY;
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::{Map, MinionId, encode};
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;

const FILES: [(&str, &[u8]); 8] = [
    ("plain", b"text"),
    ("fallback", b"other text"),
    ("broken.jinja", b"\n{{ nothing.at.all }}"),
    ("asks.jinja", b"{{ salt['file.file_exists']('/first') or nothing.at.all }}"),
    ("includes.jinja", b"{% include 'plain' %} {{ pillar.port }}"),
    ("pops.jinja", b"{{ pillar.pop('port') }}"),
    ("script", b"#!/bin/sh\n"),
    ("requirements", b"-r absent\n"),
];

/// Fake masters that serve files and pillar until the run's first state has created the file
/// `first`. After that, every request fails.
struct UntilFirstChange {
    files: Arc<FakeFileMaster>,
    first: PathBuf,
}

impl Masters for UntilFirstChange {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        if self.first.exists() {
            return Box::new(|| Err(RequestError::Failed("the masters are gone".into())));
        }

        // Forward file requests, and respond to pillar requests with `{"port": 80}`.
        let Request::Master(Call::Pillar(_)) = request else { return self.files.request(request) };
        let bytes = encode(&Pillar {
            data: pack(&from_json(&json!({"port": 80}), false)),
            ..Pillar::default()
        });
        let part = PillarPart {
            digest: blake3::hash(&bytes).into(),
            len: bytes.len() as u64,
            bytes,
            is_unrestricted: false,
        };
        Box::new(|| Ok(Response::Master(Ok(CallResponse::Pillar(part)))))
    }
}

/// The observed result of one state run.
struct PrefetchRun {
    /// Whether the first state was applied.
    began: bool,
    retcode: i32,
    /// The tested state and the run's return value, for assertions and failure messages.
    output: String,
    /// The objects whose content was fetched from the masters.
    fetched: Vec<ObjectName>,
}

/// Applies an SLS that has `state` on line 3, after two states that do not affect the inputs of
/// templates. The masters serve `FILES` and `more_files`, but only until the first state has run.
fn apply_state(state: &str, more_files: &[(&str, &[u8])]) -> PrefetchRun {
    run_state("state.apply", Map::new(), state, more_files)
}

/// Does the work of [`apply_state`] with any state `function` and its `keywords`.
fn run_state(
    function: &str,
    keywords: Map,
    state: &str,
    more_files: &[(&str, &[u8])],
) -> PrefetchRun {
    let root = tempfile::tempdir().expect("a directory");
    let sls = format!(
        "{{/first: {{file.managed: [contents: a, reload_modules: True]}},\n ping: {{module.run: \
         [test.ping: []]}},\n /last: {{{state}}}}}"
    );

    let files = FakeFileMaster::new(
        &[&FILES[..], more_files, &[("run.sls", sls.as_bytes())]].concat(),
        NO_FAULT,
    );
    let first = root.path().join("first");
    let location = RunLocation {
        root: root.path().into(),
        masters: Some(Arc::new(UntilFirstChange { files: files.clone(), first: first.clone() })),
        revisions: Some(files.revisions()),
        ..RunLocation::local(root.path().join("data"))
    };

    let context = Context {
        id: MinionId::new("web").expect("an id"),
        job: None,
        grains: Arc::new(Map::from_iter([("os_family".into(), "Debian".into())])),
        clock: Arc::new(SystemClock::new()),
        output_bytes_max: 1 << 20,
        reference: Default::default(),
    };

    let call = Invocation { function: function.into(), arguments: vec!["run".into()], keywords };
    let returned =
        Engine::at(context, StateSettings::default(), location).call(&call).expect("a return");

    // A read of length 0 requests only the size, so it does not count as a fetch.
    let fetched = files
        .take_reads()
        .into_iter()
        .filter(|read| read.length > 0)
        .flat_map(|read| read.objects)
        .collect();

    PrefetchRun {
        began: first.exists(),
        retcode: returned.retcode,
        output: format!("{state}: {}", returned.value),
        fetched,
    }
}

#[test]
fn a_missing_input_marks_its_state_in_a_plan_and_stops_a_strict_run() {
    let absent = "salt://absent not found";
    let broken = "broken.jinja:2";
    let missing_key = "Pillar nokey does not exist";
    // Each case is a state and the message with which the run must fail.
    let cases = [
        ("file.managed: [source: 'salt://absent', replace: True]", absent),
        ("file.managed: [source: ['salt://absent': null]]", absent),
        ("file.managed: [source: 'http://127.0.0.1:1/a', source_hash: 'salt://absent']", absent),
        ("file.managed: [source: 'salt://plain', signature: 'salt://absent']", absent),
        ("file.append: [source: ['salt://plain', 'salt://absent']]", absent),
        ("file.recurse: [source: 'salt://plain']", "salt://plain not found"),
        ("archive.extracted: [source: 'salt://plain', source_hash: 'salt://absent']", absent),
        ("pkgrepo.managed: [key_url: 'salt://absent']", absent),
        ("pkg.installed: [sources: [a: 'salt://absent']]", absent),
        ("pip.installed: [requirements: 'salt://requirements']", absent),
        ("cmd.script: [name: 'salt://absent --flag']", absent),
        ("file.managed: [contents_pillar: [port, nokey]]", missing_key),
        (
            "file.accumulated: [filename: /a, text: a, require_in: [file: /a]]}, /a: \
             {file.managed: [contents_pillar: nokey]",
            missing_key,
        ),
        ("file.serialize: [dataset_pillar: nokey]", missing_key),
        (
            "file.managed: [source: ['salt://absent', 'salt://broken.jinja'], template: jinja]",
            broken,
        ),
        (
            "file.managed: [contents: \"{{ '{%' }} include 'broken.jinja' %}\", template: jinja]",
            broken,
        ),
        ("file.append: [source: 'salt://broken.jinja']", broken),
        ("file.recurse: [source: 'salt://', template: jinja]", broken),
        ("cmd.script: [name: 'salt://broken.jinja --flag', template: jinja]", broken),
    ];

    for (state, message) in cases {
        let strict = Map::from_iter([("strict".into(), true.into())]);
        let PrefetchRun { began, output, .. } = run_state("state.apply", strict, state, &[]);
        assert!(!began && output.contains("run.sls:3") && output.contains(message), "{output}");

        let PrefetchRun { output, .. } = run_state("state.plan", Map::new(), state, &[]);
        assert_eq!(output.matches(FAULTY_KEY).count(), 1, "{output}");
    }
}

#[test]
fn a_missing_input_fails_only_its_own_state() {
    for (state, message) in [
        ("file.managed: [source: 'salt://absent']", "salt://absent not found"),
        ("file.managed: [source: 'salt://broken.jinja', template: jinja]", "broken.jinja:2"),
        ("file.managed: [contents_pillar: nokey]", "Pillar nokey does not exist"),
    ] {
        let PrefetchRun { began, retcode, output, .. } = apply_state(state, &[]);

        assert!(began && retcode == 2 && output.contains(message), "{output}");
        assert_eq!(output.matches(r#""result":false"#).count(), 1, "{output}");
    }
}

#[test]
fn a_run_that_has_started_needs_no_master() {
    let states = [
        "file.managed: [source: 'salt://includes.jinja', template: jinja]",
        "file.managed: [source: 'salt://asks.jinja', template: jinja]",
        "file.managed: [source: 'salt://pops.jinja', template: jinja]",
        "file.managed: [source: ['/absent', 'salt://plain']]",
        "file.managed: [source: 'salt://plain', source_hash: 'salt://absent']",
        "file.managed: [source: 'salt://plain', unless: test -e /absent]",
        "file.managed: [source: 'salt://absent', creates: /first]",
        "file.managed: [contents_pillar: nokey, onfail: [file: /first]]",
        "file.managed: [contents_pillar: port]",
        "file.absent: [source: 'salt://absent']",
        "file.append: [name: /first, source: 'salt://includes.jinja']",
        "file.recurse: [source: 'salt://', template: jinja, exclude_pat: [broken.jinja, \
         pops.jinja]]",
        "cmd.script: [name: 'salt://script --flag']",
        "cmd.wait_script: [name: 'salt://absent']",
    ];

    let failed =
        states.into_iter().map(|state| apply_state(state, &[])).filter(|ran| ran.retcode != 0);
    assert_eq!(failed.map(|ran| ran.output).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn fallbacks_and_large_files_behind_a_condition_are_not_fetched() {
    let installer = large_content();
    for (state, file, is_fetched) in [
        ("file.managed: [source: ['salt://plain', 'salt://fallback']]", "fallback", false),
        ("file.recurse: [source: 'salt://', include_pat: plain]", "installer", false),
        ("file.managed: [source: 'salt://installer', creates: /]", "installer", false),
        ("file.managed: [source: 'salt://installer', unless: test -e /first]", "installer", false),
        ("file.managed: [source: 'salt://installer', replace: False]", "installer", true),
        ("file.managed: [source: 'salt://installer']", "installer", true),
    ] {
        let PrefetchRun { retcode, output, fetched, .. } =
            apply_state(state, &[("installer", &installer)]);
        assert_eq!(
            (retcode, fetched.contains(&ObjectName::Path(file.into()))),
            (0, is_fetched),
            "{output}"
        );
    }
}
