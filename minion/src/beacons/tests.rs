//! Tests of the beacon runtime, with real beacons on a temporary root directory.

use super::*;
use crate::modules::dir::{MinionDataDir, RUN_LOCK_FILE};
use saltern_states::KnownSecrets;
use saltern_system::clock::{SystemClock, SystemEntropy};
use saltern_system::disk::SystemDisk;
use saltern_wait::Wait;
use serde_json::json;
use std::fs::File;
use std::io::Write;
use std::time::Duration;

/// An agent that collects the events of its beacons.
#[derive(Default)]
struct Collector(Mutex<Vec<MinionEvent>>);

#[async_trait::async_trait]
impl BeaconAgent for Collector {
    async fn context(&self) -> Option<Context> {
        Some(Context {
            id: "web-1".parse().expect("an id"),
            job: None,
            grains: Arc::new([("os_family".to_owned(), json!("Debian"))].into_iter().collect()),
            clock: Arc::new(SystemClock::new()),
            output_bytes_max: 1024,
            reference: Default::default(),
        })
    }

    async fn queue(&self, events: Vec<MinionEvent>) -> Result<(), String> {
        self.0.lock().extend(events);
        Ok(())
    }
}

/// The running beacons of a minion whose root directory is also its data directory.
struct Minion {
    dir: tempfile::TempDir,
    collector: Arc<Collector>,
    handle: BeaconHandle,
    definitions: watch::Sender<Arc<Beacons>>,
}

impl Minion {
    fn start(settings: StateSettings) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let location =
            RunLocation { root: dir.path().into(), ..RunLocation::local(dir.path().into()) };
        let collector = Arc::new(Collector::default());
        let statistics = Arc::new(crate::statistics::NewestRow::default());
        let handle =
            BeaconHandle::new(collector.clone(), Arc::new(settings), Some(location), statistics);
        let definitions = watch::Sender::new(Arc::default());
        tokio::spawn(handle.clone().run(definitions.subscribe()));
        Self { dir, collector, handle, definitions }
    }

    fn configure(&self, entries: Value) {
        let entries = serde_json::from_value(entries).expect("a mapping");
        self.definitions.send_replace(Arc::new(Beacons { enabled: true, entries }));
    }

    fn append(&self, name: &str, line: &str) {
        let path = self.dir.path().join(name);
        let mut file = File::options().create(true).append(true).open(path).expect("opened");
        file.write_all(format!("{line}\n").as_bytes()).expect("written");
    }

    /// Returns the data of the events whose tag starts with `salt/beacon/web-1/START`.
    fn events(&self, start: &str) -> Vec<Value> {
        let start = format!("salt/beacon/web-1/{start}");
        let events = self.collector.0.lock();
        let selected = events.iter().filter(|event| event.tag.starts_with(&start));
        selected.map(|event| event.data.clone()).collect()
    }

    async fn wait_for_beacons(&self, condition: impl Fn() -> bool) {
        let waited = Wait::new("the beacons").pauses_max(6000).until(condition).await;
        waited.unwrap_or_else(|error| panic!("{error}: {:?}", self.handle.status()));
    }

    async fn wait_for_state(&self, name: &str, state: BeaconState) {
        let has_state = || self.handle.status().get(name).is_some_and(|own| own.state == state);
        self.wait_for_beacons(has_state).await;
    }

    /// Waits for three more checks of the beacon `tick`.
    async fn wait_for_ticks(&self) {
        let before = self.events("tick/").len();
        self.wait_for_beacons(|| self.events("tick/").len() >= before + 3).await;
    }
}

/// Returns a beacon that reports at every check, with the further `options`.
fn tick(options: Value) -> Value {
    json!([{"beacon_module": "memusage", "percent": 0, "interval": 0.1}, options])
}

/// Returns a beacon that reports every line of the file `/log`.
fn log() -> Value {
    json!([{"file": "/log", "tags": {"line": {"regex": "."}}, "interval": 0.1}])
}

#[tokio::test]
async fn beacons_follow_their_definitions_and_an_unchanged_one_keeps_running() {
    let minion = Minion::start(StateSettings::default());
    let once = tick(json!({"run_once": true}));
    minion.configure(json!({"once": once, "off": tick(json!({"enabled": false}))}));
    minion.wait_for_state("once", BeaconState::Finished).await;
    minion.wait_for_state("off", BeaconState::Disabled).await;

    minion.configure(json!({"once": once, "tick": tick(json!({}))}));
    minion.wait_for_ticks().await;
    assert_eq!((minion.events("once/").len(), minion.events("off/").len()), (1, 0));
    let status = minion.handle.status();
    assert_eq!(status.keys().collect::<Vec<_>>(), ["once", "tick"]);
    assert!(status["once"].events == 1 && status["once"].last_event.is_some());

    minion.definitions.send_modify(|beacons| Arc::make_mut(beacons).enabled = false);
    minion.wait_for_state("tick", BeaconState::Disabled).await;
}

#[tokio::test]
async fn a_failure_is_announced_once_and_secrets_are_masked() {
    let minion = Minion::start(StateSettings::default());
    let data_dir = MinionDataDir::open(Arc::new(SystemDisk), minion.dir.path()).expect("opened");
    data_dir.identity(&SystemEntropy).expect("created");
    let secrets = KnownSecrets::load(minion.dir.path());
    secrets.hide(["correct-horse".to_owned()]);
    secrets.save().expect("saved");

    minion.configure(json!({"log": log(), "tick": tick(json!({})), "own": []}));
    minion.wait_for_state("log", BeaconState::Failing).await;
    minion.wait_for_state("own", BeaconState::Failing).await;
    minion.wait_for_ticks().await;
    let failure = json!({"beacon": "log", "error": "Cannot read /log: file not found"});
    assert_eq!(minion.events("_error/log"), [failure]);

    minion.append("log", "the password is correct-horse");
    minion.wait_for_beacons(|| !minion.events("log/line").is_empty()).await;
    minion.wait_for_state("log", BeaconState::Running).await;
    let line = minion.events("log/line")[0]["raw"].to_string();
    assert!(line.contains("the password is") && !line.contains("horse"), "{line}");
    assert_eq!(minion.handle.status()["log"].error, None);
}

#[tokio::test]
async fn a_beacon_that_blocks_holds_up_no_other_one() {
    let minion = Minion::start(StateSettings::default());
    let script = r#"mkdir -p etc/init.d usr/bin; touch etc/init.d/shop
        printf '#!/bin/sh\ntouch %s/began\nexec sleep 600\n' "$PWD" > usr/bin/service
        chmod +x usr/bin/service"#;
    let mut shell = std::process::Command::new("sh");
    assert!(shell.args(["-c", script]).current_dir(minion.dir.path()).status().unwrap().success());

    minion.configure(json!({"service": [{"services": {"shop": {}}}], "tick": tick(json!({}))}));
    minion.wait_for_beacons(|| minion.dir.path().join("began").exists()).await;
    minion.wait_for_ticks().await;

    // The check is reported once it has taken too long.
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(121)).await;
    tokio::time::resume();
    minion.wait_for_state("service", BeaconState::Failing).await;
    let error = minion.events("_error/service")[0]["error"].to_string();
    let expected = "the check has been running for more than 120 s; look for a file system or a \
                    program that does not respond";
    assert!(error.contains(expected), "{error}");
}

#[tokio::test]
async fn a_beacon_pauses_during_a_state_run_if_it_asks_for_that() {
    let minion = Minion::start(StateSettings::default());
    let run = File::create(minion.dir.path().join(RUN_LOCK_FILE)).expect("created");
    run.lock().expect("locked");

    let careful = tick(json!({"disable_during_state_run": true}));
    minion.configure(json!({"careful": careful, "tick": tick(json!({}))}));
    minion.wait_for_state("careful", BeaconState::Paused).await;
    minion.wait_for_ticks().await;
    assert!(minion.events("careful/").is_empty());

    drop(run);
    minion.wait_for_beacons(|| !minion.events("careful/").is_empty()).await;
}

#[tokio::test]
async fn a_minion_in_shadow_mode_runs_no_beacon() {
    let mut settings = StateSettings::default();
    settings.salt.shadow = true;
    let minion = Minion::start(settings);

    minion.configure(json!({"tick": tick(json!({}))}));

    minion.wait_for_state("tick", BeaconState::Disabled).await;
    assert!(minion.events("").is_empty());
}
