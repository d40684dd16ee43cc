//! Tests of the sources of schedules and beacons, and of the functions that change them.

use super::*;
use crate::secrets::KnownSecrets;
use jiff::tz::TimeZone;
use saltern_modules::Invocation;
use saltern_modules::dir::MinionDataDir;
use saltern_system::clock::SystemEntropy;
use saltern_system::disk::SystemDisk;
use saltern_wire::Map;
use saltern_wire::pillar::PillarDefinitions;
use serde_json::json;
use std::sync::Arc;
use tempfile::TempDir;

/// The definitions of a minion, in a data directory that outlasts restarts.
struct Minion {
    root: TempDir,
    store: DefinitionStore,
    has_agent: bool,
}

fn hourly(function: &str) -> Value {
    json!({"function": function, "hours": 1})
}

fn map(value: &Value) -> Map {
    value.as_object().cloned().unwrap_or_default()
}

/// Opens the store in `root` with the keys `schedule` and `beacons` of `config`.
fn open(root: &TempDir, config: &Value) -> DefinitionStore {
    let dir = MinionDataDir::open(Arc::new(SystemDisk), root.path()).expect("a directory");
    dir.identity(&SystemEntropy).expect("a key");
    let has_bridge = false;
    DefinitionStore::open(dir, &map(&config["schedule"]), &map(&config["beacons"]), has_bridge)
        .expect("a store")
}

impl Minion {
    fn start(config: Value) -> Self {
        let root = tempfile::tempdir().expect("a directory");
        Self { store: open(&root, &config), root, has_agent: true }
    }

    fn restart(&mut self, config: Value) {
        self.store = open(&self.root, &config);
    }

    fn set_pillar(&mut self, pillar: Value) {
        let pillar: PillarDefinitions = serde_json::from_value(pillar).expect("a pillar");
        self.store.set_pillar(pillar, &SystemEntropy).expect("stored");
    }

    /// Runs a function that is written as on the command line.
    fn try_call(&mut self, line: &str) -> Result<Value, String> {
        let words = shlex::split(line).expect("balanced quotes");
        let parsed = Invocation::from_words(&words[0], &words[1..]).expect("arguments");
        let parameters = catalog::parameters_of(&parsed.function).expect("a catalog row");
        let args = Args::bind(parameters, &parsed.arguments, &parsed.keywords).expect("arguments");
        call(&mut self.store, &parsed.function, &args, self.has_agent)
            .map_err(|error| error.to_string())
    }

    /// Runs a function that must not fail, and must not refuse its change.
    #[track_caller]
    fn call(&mut self, line: &str) -> Value {
        let returned = self.try_call(line).expect(line);
        assert_ne!(returned["result"], false, "{line}: {returned}");
        returned
    }

    /// Runs a function that must fail or refuse its change with a message that has `expected`.
    #[track_caller]
    fn assert_refused(&mut self, line: &str, expected: &str) {
        let message = self.try_call(line).map_or_else(
            |error| error,
            |returned| {
                assert_eq!(returned["result"], false, "{line}: {returned}");
                returned["comment"].as_str().unwrap_or_default().to_owned()
            },
        );
        assert!(message.contains(expected), "{line}: {message}");
    }

    /// Returns each valid schedule as `name=function`.
    fn schedules(&self) -> Vec<String> {
        let schedules = self.store.schedules().borrow().clone();
        let entries = schedules.entries.iter();
        entries.map(|(name, schedule)| format!("{name}={}", schedule.call.function)).collect()
    }

    fn beacons(&self) -> Vec<String> {
        self.store.beacons().borrow().entries.keys().cloned().collect()
    }

    fn problems(&mut self) -> String {
        self.store.take_new_problems().iter().map(|problem| format!("{problem}\n")).collect()
    }
}

#[test]
fn an_own_schedule_hides_the_pillars_until_it_is_deleted() {
    let mut minion = Minion::start(json!({"schedule": {"a": hourly("own.a")}}));
    minion.set_pillar(json!({"schedule": {"a": hourly("pillar.a"), "b": hourly("pillar.b")}}));
    assert_eq!(minion.schedules(), ["a=own.a", "b=pillar.b"]);
    assert_eq!(map(&minion.call("schedule.list where=opts return_yaml=False")).len(), 1);

    minion.call("schedule.delete a");

    assert_eq!(minion.schedules(), ["a=pillar.a", "b=pillar.b"]);
}

#[test]
fn functions_cannot_change_what_the_pillar_defines() {
    let mut minion = Minion::start(json!({}));
    minion.set_pillar(json!({"schedule": {"a": hourly("test.ping")}, "beacons": {"status": []}}));

    for line in [
        "schedule.delete a",
        "schedule.disable_job a",
        "schedule.modify a hours=2",
        "beacons.delete status",
        "beacons.disable_beacon status",
        "beacons.modify status '[{interval: 5}]'",
    ] {
        minion.assert_refused(line, "comes from the pillar; change or remove it there.");
    }
    minion.assert_refused("schedule.add a function=test.true days=1", "already exists");

    minion.call("schedule.purge");
    minion.call("beacons.reset");
    assert_eq!((minion.schedules().len(), minion.beacons().len()), (1, 1));
}

#[test]
fn the_pillars_entries_outlast_a_restart_and_are_not_readable_on_disk() {
    let mut minion = Minion::start(json!({}));
    let entry = json!({"function": "test.arg", "args": ["correct-horse"], "hours": 1});
    minion.set_pillar(json!({"schedule": {"a": entry}}));
    minion.call("schedule.save");

    minion.restart(json!({}));

    assert_eq!(minion.schedules(), ["a=test.arg"]);
    for file in std::fs::read_dir(minion.root.path()).expect("a directory").flatten() {
        let content = std::fs::read(file.path()).unwrap_or_default();
        assert!(!String::from_utf8_lossy(&content).contains("correct-horse"), "{file:?}");
    }

    minion.set_pillar(json!({}));
    minion.restart(json!({}));
    assert!(minion.schedules().is_empty());
}

#[test]
fn a_saved_entry_with_a_secret_is_encrypted_and_only_it_needs_the_minions_key() {
    let mut minion = Minion::start(json!({}));
    let secrets = KnownSecrets::load(minion.root.path());
    secrets.hide(vec!["correct-horse".to_owned()]);
    secrets.save().expect("saved");
    let add_secret = "a function=test.arg job_args=[correct-horse] hours=1";
    minion.call(&format!("schedule.add {add_secret}"));
    minion.call("schedule.add b function=test.ping hours=1");
    minion.call("beacons.add ps '[{processes: {correct-horse: running}}]'");
    minion.call("beacons.save");

    let file = std::fs::read_to_string(minion.store.path()).expect("a file");
    assert!(file.contains("test.ping") && !file.contains("correct-horse"), "{file}");
    minion.restart(json!({}));
    assert_eq!(minion.call("schedule.is_enabled a")["args"], json!(["correct-horse"]));
    assert_eq!(minion.beacons(), ["ps"]);

    std::fs::remove_file(minion.root.path().join("minion.key")).expect("removed");
    minion.restart(json!({}));
    assert_eq!(minion.schedules(), ["b=test.ping"]);
    let problems = minion.problems();
    let expected = "a secret, and was encrypted with a key that the minion no longer has; apply";
    assert_eq!(problems.matches(expected).count(), 2, "{problems}");

    minion.call(&format!("schedule.modify {add_secret}"));
    assert_eq!(minion.schedules(), ["a=test.arg", "b=test.ping"]);
}

#[test]
fn an_unchanged_pillar_disturbs_nothing() {
    let mut minion = Minion::start(json!({}));
    let pillar = json!({"schedule": {"a": hourly("test.ping"), "b": 1}, "beacons": {"status": []}});
    minion.set_pillar(pillar.clone());
    minion.problems();
    let receivers = (minion.store.schedules(), minion.store.beacons());

    minion.set_pillar(pillar);

    assert!(!receivers.0.has_changed().expect("open") && !receivers.1.has_changed().expect("open"));
    assert_eq!(minion.problems(), "");
}

#[test]
fn an_invalid_entry_is_reported_and_does_not_stop_the_others() {
    let mut minion = Minion::start(json!({}));
    let broken = json!({"function": "test.ping", "cron": "61 * * * *"});
    minion.set_pillar(json!({
        "schedule": {"a": broken, "b": hourly("test.ping"), "skip_function": "test.true"},
        "beacons": {"net": [{"beacon_module": "status"}, {"netdev": ["all"]}], "status": []},
    }));

    assert_eq!(minion.schedules(), ["b=test.ping"]);
    assert_eq!(minion.beacons(), ["status"]);
    let problems = minion.problems();
    for expected in [
        "the schedule \"a\" does not run: ",
        "no function is called in place of a skipped run; remove the key",
        "remove them, or set `salt_bridge: true`",
    ] {
        assert!(problems.contains(expected), "{problems}");
    }
    assert!(minion.call("schedule.list return_yaml=False")["a"]["error"].is_string());
    assert_eq!(minion.call("beacons.status")["net"]["state"], "invalid");

    minion.set_pillar(json!({"schedule": {"enabled": "no"}, "beacons": ["status"]}));
    let problems = minion.problems();
    assert!(problems.contains("nothing runs until this is true or false, not"), "{problems}");
    assert!(problems.contains("must be a mapping from names to entries"), "{problems}");
    assert_eq!(minion.call("schedule.is_enabled"), false);
}

#[test]
fn an_entry_runs_without_the_options_that_salt_ignores_and_is_reported_once() {
    let schedule = json!({"a": {"function": "test.ping", "hours": 1, "comment": "x"}});
    check_configured(Kind::Schedule, &map(&schedule), /* has_bridge */ false).expect("valid");
    let mut minion = Minion::start(json!({"schedule": schedule}));

    let service = json!([{"services": {"a": {"dely": 1}}}, {"note": 1, "interval": 5}]);
    minion.set_pillar(json!({"beacons": {"service": service}}));

    assert_eq!(minion.schedules(), ["a=test.ping"]);
    let running = minion.store.beacons().borrow().entries["service"].clone();
    assert_eq!(running, json!([{"services": {"a": {}}}, {"interval": 5}]));
    assert_eq!(minion.problems(), "");
    let warnings = minion.store.take_new_warnings();
    assert_eq!(warnings.len(), 3, "{warnings:?}");
    for (warning, option) in warnings.iter().zip(["comment", "dely", "note"]) {
        assert!(warning.contains(&format!("has the unknown option {option};")), "{warning}");
    }
    minion.assert_refused("beacons.add memusage '[{percent: 9, note: 1}]'", "unknown option note");
}

#[test]
fn a_key_that_salt_obeys_or_a_misspelt_safeguard_still_stops_a_schedule() {
    for (key, value) in [
        ("return_config", json!("other")),
        ("run_after_skip_range", json!(true)),
        ("job_kwargs", json!({"test": true})),
        ("enable", json!(false)),
    ] {
        let mut minion = Minion::start(json!({}));
        let mut entry = hourly("state.apply");
        entry[key] = value;

        minion.set_pillar(json!({"schedule": {"a": entry}}));

        assert!(minion.schedules().is_empty() && minion.problems().contains(key), "{key}");
    }
}

#[test]
fn a_splay_beside_the_schedules_is_their_default() {
    let own = json!({"function": "test.ping", "hours": 1, "splay": 5});
    let minion = Minion::start(json!({"schedule": {"splay": 60, "a": hourly("a.b"), "b": own}}));

    let schedules = minion.store.schedules().borrow().clone();
    let ends = schedules.entries.values().map(|entry| entry.timing.splay.map(|splay| splay.end));
    assert_eq!(ends.collect::<Vec<_>>(), [Some(60), Some(5)]);
}

#[test]
fn a_change_outlasts_a_restart_only_if_it_persists_or_is_saved() {
    let mut minion = Minion::start(json!({}));
    minion.call("schedule.add a function=test.ping hours=1 persist=False");
    minion.call("schedule.add b function=test.ping hours=1");
    minion.call("beacons.add status []");
    let listed = minion.call("schedule.list");
    assert_eq!(listed.as_str().expect("YAML").matches("saved: false").count(), 1, "{listed}");

    minion.restart(json!({}));
    assert_eq!(minion.schedules(), ["b=test.ping"]);
    assert!(minion.beacons().is_empty());

    minion.call("schedule.add a function=test.ping hours=1 persist=False");
    minion.call("schedule.save");
    minion.call("schedule.disable");
    minion.call("beacons.add status []");
    assert_eq!(minion.call("beacons.save")["changes"], json!({"status": "saved"}));

    minion.restart(json!({}));
    assert_eq!((minion.schedules().len(), minion.beacons().len()), (2, 1));
    assert!(!minion.store.schedules().borrow().enabled);
}

#[test]
fn a_saved_change_applies_until_the_configuration_of_its_entry_is_edited() {
    let config = json!({"schedule": {"a": hourly("old.a"), "b": hourly("old.b")}});
    let mut minion = Minion::start(config.clone());
    minion.call("schedule.delete a");
    minion.call("schedule.modify b function=test.true hours=1");

    minion.restart(config);
    assert_eq!(minion.schedules(), ["b=test.true"]);

    minion.restart(json!({"schedule": {"a": hourly("new.a"), "b": hourly("new.b")}}));
    assert_eq!(minion.schedules(), ["a=new.a", "b=new.b"]);
}

#[test]
fn without_an_agent_every_change_is_saved() {
    let mut minion = Minion { has_agent: false, ..Minion::start(json!({})) };
    minion.call("beacons.add status []");
    minion.assert_refused(
        "schedule.add a function=test.ping hours=1 persist=False",
        "a change with persist=False would be lost, because the minion is not running",
    );
    minion.assert_refused("schedule.run_job a", "needs the running minion; start saltern-minion");

    minion.restart(json!({}));
    assert_eq!(minion.beacons(), ["status"]);
}

#[test]
fn a_dry_run_changes_nothing() {
    let config = json!({"schedule": {"a": hourly("test.ping")}, "beacons": {"status": []}});
    let mut minion = Minion::start(config);
    let receivers = (minion.store.schedules(), minion.store.beacons());

    for line in [
        "schedule.add b function=test.ping days=1",
        "schedule.modify a days=1",
        "schedule.delete a",
        "schedule.disable_job a",
        "schedule.disable",
        "schedule.purge",
        "schedule.save",
        "beacons.add b '[{beacon_module: status}]'",
        "beacons.modify status '[{interval: 5}]'",
        "beacons.delete status",
        "beacons.disable_beacon status",
        "beacons.disable",
        "beacons.reset",
        "beacons.save",
    ] {
        let returned = minion.call(&format!("{line} test=True"));
        assert!(returned["comment"].to_string().contains("would be"), "{line}: {returned}");
    }

    assert!(!receivers.0.has_changed().expect("open") && !receivers.1.has_changed().expect("open"));
}

#[test]
fn a_change_that_cannot_be_saved_has_no_effect() {
    let mut minion = Minion::start(json!({}));
    std::fs::create_dir(minion.store.path()).expect("an obstacle");

    minion.assert_refused("schedule.add a function=test.ping hours=1", "data directory");

    assert!(minion.schedules().is_empty());
}

#[test]
fn modifying_reports_the_difference() {
    let mut minion = Minion::start(json!({"beacons": {"status": [{"interval": 5}]}}));
    minion.call("schedule.add a function=test.ping hours=1");

    assert_eq!(minion.call("schedule.modify a hours=1")["comment"], "Job a in correct state");
    let changes = minion.call("schedule.modify a days=1")["changes"]["a"].clone();
    assert_eq!((&changes["old"]["hours"], &changes["new"]["hours"]), (&json!(1), &Value::Null));
    assert_eq!(changes["new"]["function"], "test.ping");

    let diff = minion.call("beacons.modify status '[{interval: 9}]'")["changes"]["diff"].clone();
    assert_eq!(diff, "--- \n+++ \n@@ -1 +1 @@\n-interval:5\n+interval:9\n");

    for (verb, flag) in [("disable", false), ("enable", true)] {
        minion.call(&format!("beacons.{verb}_beacon status"));
        let listed = minion.call("beacons.list return_yaml=False");
        assert_eq!(listed["status"], json!([{"interval": 9}, {"enabled": flag}]));
    }
}

#[test]
fn a_schedule_item_needs_no_timing() {
    let mut minion = Minion::start(json!({}));

    let item = minion.call("schedule.build_schedule_item a function=test.ping");

    let expected = json!({
        "function": "test.ping", "maxrunning": 1, "name": "a", "enabled": true, "jid_include": true,
    });
    assert_eq!(item, expected);
}

#[test]
fn a_configured_schedule_without_times_is_valid_unless_a_key_may_be_misspelt() {
    let schedule = json!({"a": {"function": "test.ping"}});
    check_configured(Kind::Schedule, &map(&schedule), /* has_bridge */ false).expect("valid");
    let mut minion = Minion::start(json!({"schedule": schedule}));
    assert!(minion.store.take_new_warnings()[0].contains("does not say when it runs"));

    minion.set_pillar(json!({"schedule": {"b": {"function": "test.ping", "huors": 1}}}));

    assert_eq!(minion.schedules(), ["a=test.ping"]);
    assert!(minion.problems().contains("`huors` is not supported"));
    minion.assert_refused("schedule.add c function=test.ping", "does not say when it runs");
}

#[test]
fn the_mistakes_that_salt_refuses_have_its_comments() {
    let mut minion = Minion::start(json!({"schedule": {"a": hourly("test.ping")}}));
    for (line, expected) in [
        ("schedule.modify a when=5pm hours=1", "or \"days\" with \"when\" option."),
        ("schedule.add b function=a.b when=5pm cron=x", "options together.  Ignoring."),
        ("schedule.add b function=a.b hours=1 job_args=x", "job_args is not a list."),
        ("schedule.add b function=a.b hours=1 job_kwargs=[]", "job_kwargs is not a dict."),
        ("beacons.add load {}", "\nConfiguration for load beacon must be a list."),
        ("beacons.add b '[{beacon_module: ps}]'", "for ps beacon requires processes."),
        ("beacons.add inotify '[{files: []}]'", "invalid, files must be a dict."),
        ("beacons.add ps '[{processes: {a: up}}]'", "use running or stopped"),
    ] {
        minion.assert_refused(line, expected);
    }

    let returned = minion.try_call("schedule.build_schedule_item ''");
    assert_eq!(returned, Ok(json!({"comment": "Job name is required.", "result": false})));
}

#[test]
fn a_mistake_is_refused_with_its_reason() {
    let mut minion = Minion::start(json!({}));
    for (line, expected) in [
        ("schedule.add a function=a.b cron='* * * * *' seconds=5", "Error: Unable to use"),
        ("schedule.add a function=a.b hours=1 timezone=Mars/Olympus", "unknown time zone"),
        ("schedule.add a function=a.b hours=1 args=[1]", "pass `job_args` instead of `args`"),
        (
            "schedule.add a function=state.run_all hours=1",
            "state.run_all is not available; check its",
        ),
        ("schedule.add a fun=a.b hours=1", "pass `function` instead of `fun`"),
        ("schedule.add splay function=a.b hours=1", "belongs to a setting for all entries"),
        ("schedule.build_schedule_item a hours=1", "Job a is invalid: `function` is missing"),
        ("schedule.modify a hours=1", "Job a does not exist in schedule."),
        ("schedule.delete a", "Job a does not exist."),
        ("schedule.list where=grains", "argument where must be opts or pillar, not"),
        ("beacons.add status '{interval: 5}'", "configuration invalid, so nothing was changed"),
        ("beacons.modify status []", "Beacon status is not currently configured."),
    ] {
        minion.assert_refused(line, expected);
    }
}

#[test]
fn the_number_and_the_size_of_the_entries_are_limited() {
    let many: Map = (0..256).map(|number| (format!("s{number}"), hourly("a.b"))).collect();
    let mut minion = Minion::start(json!({"schedule": many}));
    minion.assert_refused("schedule.add a function=a.b days=1", "of them, which is the limit");

    let large = json!([{"text": "x".repeat(1 << 20)}]);
    let error = minion.store.set(Kind::Beacon, "a", Some(large), true).expect_err("too large");
    assert!(error.to_string().contains("bytes; delete some of them first"), "{error}");
}

#[test]
fn times_are_read_and_shown_in_a_zone() {
    let zone = TimeZone::fixed(jiff::tz::offset(2));
    let text = "1970-01-02T02:00:00";
    assert_eq!(parse_time("new_time", text, &zone, TIME_FORMAT), Ok(86_400_000));
    assert_eq!(format_time(86_400_000, &zone, TIME_FORMAT), Ok(text.into()));

    let error = parse_time("new_time", "soon", &zone, TIME_FORMAT).expect_err("no time");
    assert!(error.0.contains("must be a date and time in the format"), "{error}");
    let error = format_time(0, &zone, "%").expect_err("no format");
    assert!(error.0.contains("is not a strftime format"), "{error}");
}
