//! Tests of which answers to its templates a state run records for previews.

use crate::files::{FakeFileMaster, NO_FAULT};
use parking_lot::Mutex;
use saltern_minion::modules::{Context, Invocation};
use saltern_sls::data::{from_json, pack};
use saltern_states::masters::{Masters, Pending, Request, Response};
use saltern_states::{Engine, RunLocation, StateSettings};
use saltern_system::clock::SystemClock;
use saltern_wire::pillar::{Pillar, PillarPart};
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::template_answers::TemplateAnswers;
use saltern_wire::{MinionId, Value, encode};
use serde_json::json;
use std::sync::Arc;

/// Fake masters that serve files and a pillar, and keep the reported answers.
struct RecordingMasters {
    files: Arc<FakeFileMaster>,
    pillar: Pillar,
    answers: Mutex<Option<TemplateAnswers>>,
}

impl Masters for RecordingMasters {
    fn request(&self, request: Request) -> Pending<'_, Response> {
        let response = if let Request::Master(Call::TemplateAnswers(answers)) = request {
            *self.answers.lock() = Some(*answers);
            CallResponse::Done
        } else if let Request::Master(Call::Pillar(asked)) = request {
            let entry = json!({"data": {"pin": "4711", "word": "from-vault"}, "metadata": null});
            let bytes = match asked.vault {
                Some(_) => entry.to_string().into_bytes(),
                None => encode(&self.pillar),
            };
            let digest = blake3::hash(&bytes).into();
            let len = bytes.len() as u64;
            CallResponse::Pillar(PillarPart { digest, len, bytes, is_unrestricted: false })
        } else if let Request::Agent(_) = request {
            return Box::new(|| Ok(Response::Agent(Ok(json!({"db": "from the mine"})))));
        } else {
            return self.files.request(request);
        };
        Box::new(|| Ok(Response::Master(Ok(response))))
    }
}

/// A host whose top file, SLS and file templates each run a command.
#[derive(Default)]
struct TestHost {
    /// Further expressions that the SLS evaluates, separated by commas.
    expressions: &'static str,
    options: Value,
    is_pillar_confidential: bool,
}

/// The answers that every [`TestHost`] records.
const COMMON: [&str; 4] = ["file", "parallel", "sls", "top"];

impl TestHost {
    /// Runs the command `line`, and returns the record that it reports, if any.
    fn run(&self, line: &str) -> Option<TemplateAnswers> {
        let sls = format!(
            "{{% do [salt.cmd.run('echo sls'), {}] %}}\n\
             /file: {{file.managed: [source: 'salt://conf', template: jinja]}}\n\
             /parallel: {{file.managed: [source: 'salt://conf', template: jinja, parallel: true]}}",
            self.expressions
        );
        let files: [(&str, &[u8]); 4] = [
            ("top.sls", b"base: {'*': [web]} # {{ salt.cmd.run('echo top') }}"),
            ("web.sls", sls.as_bytes()),
            ("conf", b"{{ salt.cmd.run('echo ' ~ name[1:]) }}"),
            ("script", b"#!/bin/sh\necho script"),
        ];
        let pillar = Pillar {
            data: pack(&from_json(&json!({"token": "from-the-pillar"}), false)),
            secrets: [("db".into(), "open-sesame".into())].into(),
            is_confidential: self.is_pillar_confidential,
            ..Pillar::default()
        };
        let files = FakeFileMaster::new(&files, NO_FAULT);
        let masters = Arc::new(RecordingMasters { files, pillar, answers: Mutex::default() });

        let root = tempfile::tempdir().expect("a directory");
        let location = RunLocation {
            root: root.path().into(),
            masters: Some(masters.clone()),
            revisions: Some(masters.files.revisions()),
            ..RunLocation::local(root.path().join("data"))
        };
        let context = Context {
            id: MinionId::new("web").expect("an id"),
            job: None,
            grains: Arc::default(),
            clock: Arc::new(SystemClock::new()),
            output_bytes_max: 1 << 20,
            reference: Default::default(),
        };
        let options = self.options.as_object().cloned().unwrap_or_default();
        let settings = StateSettings { options, ..StateSettings::default() };

        let words: Vec<String> = line.split(' ').map(Into::into).collect();
        let call = Invocation::from_words(&words[0], &words[1..]).expect("a call");
        let returned = Engine::at(context, settings, location).call(&call).expect("a return");
        assert_eq!(returned.retcode, 0, "{}", returned.value);
        masters.answers.lock().take()
    }

    /// Returns the sorted answers that the command `line` records.
    fn answers(&self, line: &str) -> Vec<Value> {
        let mut values: Vec<Value> = self.run(line).expect("sent").calls.into_values().collect();
        values.sort_by_key(Value::to_string);
        values
    }
}

#[test]
fn a_highstate_and_its_plan_record_the_answers_of_all_templates() {
    for line in ["state.apply", "state.plan"] {
        assert_eq!(TestHost::default().answers(line), COMMON, "{line}");
    }
}

#[test]
fn other_runs_leave_the_record_alone() {
    for line in ["state.apply web", "state.apply exclude=db", "state.show_highstate"] {
        assert_eq!(TestHost::default().run(line), None, "{line}");
    }
}

#[test]
fn a_value_that_a_branch_or_another_host_can_change_is_not_recorded() {
    let expressions = "salt.pillar.get('token'), salt.config.get('token'), salt.cp.list_master(), \
        salt.grains.filter_by({'default': 1}), salt.defaults.merge({}, {'a': 1}), \
        salt.slsutil.file_exists('conf'), salt.cp.hash_file('salt://conf'), \
        salt.mine.get('*', 'address'), salt.cmd.script('salt://script'), \
        salt.cmd.run('echo {{ pillar.token }}', template='jinja')";

    assert_eq!(TestHost { expressions, ..TestHost::default() }.answers("state.apply"), COMMON);
}

#[test]
fn secrets_and_the_values_of_a_confidential_pillar_are_not_recorded() {
    let expressions = "salt.cmd.run('true ' ~ secret('db')), salt.cmd.run('echo ' ~ pillar.token), \
        salt.cmd.run('echo ' ~ secret('db') | sha256), salt.cmd.run('printf open-%s sesame')";
    let mut host = TestHost { expressions, ..TestHost::default() };
    assert_eq!(host.answers("state.apply"), ["file", "from-the-pillar", "parallel", "sls", "top"]);

    host.is_pillar_confidential = true;
    assert_eq!(host.answers("state.apply"), COMMON);
}

#[test]
fn values_from_vault_are_not_recorded() {
    let expressions = "salt.cmd.run('echo ' ~ salt.vault.read_secret('a/b', 'pin')), \
        salt.cmd.run('echo ' ~ salt.vault.read_secret('a/b').word | sha256)";

    assert_eq!(TestHost { expressions, ..TestHost::default() }.answers("state.apply"), COMMON);
}

#[test]
fn a_private_option_is_recorded_only_if_a_template_reads_it_by_name() {
    let expressions = "opts.rack, salt.config.get('site:name'), opts | traverse('row'), \
        salt.config.items(), opts.items()";
    let options =
        json!({"rack": 4, "site": {"name": "a"}, "row": 2, "saltenv": "base", "mysql.pass": "x"});

    let answers = TestHost { expressions, options, ..TestHost::default() }.run("state.plan");

    let answers = answers.expect("sent");
    assert_eq!(Vec::from_iter(&answers.withheld_options), ["mysql.pass"]);
    assert_eq!(answers.options["rack"], 4);
    assert_eq!(answers.options["test"], false);
}

#[test]
fn with_the_recording_off_the_record_has_only_public_options() {
    let options = json!({"record_template_answers": false, "rack": 4, "saltenv": "base"});
    let host = TestHost { expressions: "opts.rack", options, ..TestHost::default() };

    let answers = host.run("state.apply").expect("sent");

    assert!(answers.calls.is_empty());
    assert!(!answers.options.contains_key("rack"));
    assert_eq!(answers.options["saltenv"], "base");
}
