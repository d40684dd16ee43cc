//! Tests of the beacon `statistic`, on rows that the tests make up.

use super::context_of;
use saltern_modules::beacons::{
    Monitor, NoSamples, Report, StatisticsReading, StatisticsSource, parse,
};
use saltern_modules::{HostMut, NoTree};
use saltern_wire::statistics::{Series, SeriesKind};
use serde_json::{Value, json};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The newest row of a made-up host.
#[derive(Default)]
struct Newest(Mutex<Option<StatisticsReading>>);

/// A running beacon, whose host takes one sample a minute.
struct Beacon {
    monitor: Box<dyn Monitor>,
    newest: Arc<Newest>,
    minute: u64,
}

impl StatisticsSource for Newest {
    fn reading_after(
        &self,
        time: Option<Duration>,
    ) -> Result<Option<StatisticsReading>, NoSamples> {
        Ok(self.0.lock().expect("locked").clone().filter(|row| Some(row.taken_at) > time))
    }
}

impl Beacon {
    fn new(options: Value) -> Self {
        let config = parse("statistic", &json!([options])).expect("a valid beacon");
        let mut monitor = config.monitor().expect("a built-in beacon");
        let newest = Arc::new(Newest::default());
        monitor.read_statistics_from(newest.clone());
        Self { monitor, newest, minute: 0 }
    }

    fn check(&mut self) -> Report {
        let host = HostMut::new(context_of("Debian"), "/", Rc::new(NoTree));
        let mut report = Report::default();
        let result = self.monitor.check(&host, &mut report);
        report.attempt(result);
        report
    }

    /// Adds a row with `values`, and returns the report of the next check. A further check must
    /// repeat its error, but not its events.
    fn after(&mut self, values: &[(Series, f64)]) -> Report {
        // Real samples are a little less than an interval apart as often as a little more.
        self.minute += 1;
        let taken_at = Duration::from_millis(self.minute * 59_999);
        let reading = StatisticsReading { taken_at, values: values.to_vec() };
        *self.newest.0.lock().expect("locked") = Some(reading);

        let report = self.check();
        assert_eq!(self.check(), Report { error: report.error.clone(), ..Report::default() });
        report
    }

    /// Gives `series` each of `values` in turn. Returns the state that each row caused, or `-`.
    fn states(&mut self, series: &Series, values: &[f64]) -> String {
        let mut states = Vec::new();
        for value in values {
            let report = self.after(&[(series.clone(), *value)]);
            let state = report.events.first().and_then(|event| event["state"].as_str());
            states.push(state.unwrap_or("-").to_owned());
        }
        states.join(" ")
    }
}

fn gauge(name: &str, labels: &[(&str, &str)]) -> Series {
    Series::new(name, labels, SeriesKind::Gauge)
}

#[test]
fn an_alarm_fires_after_its_duration_and_recovers_at_its_own_level() {
    let mut beacon =
        Beacon::new(json!({"series": "load", "above": 8, "duration": 120, "recover_at": 4}));
    assert_eq!(beacon.check(), Report::default(), "there is no sample yet");

    let values = [9.0, 9.0, 8.0, 9.0, 9.0, 9.0, 9.0, 5.0, 9.0, 4.0, 9.0];
    let states = beacon.states(&gauge("load", &[]), &values);

    assert_eq!(states, "- - - - - firing - - - recovered -");
}

#[test]
fn a_missing_value_restarts_the_duration_but_ends_no_alarm() {
    let mut beacon = Beacon::new(json!({"series": "free", "below": 10, "duration": 60}));
    let values = [1.0, f64::NAN, 1.0, 1.0, f64::NAN, 1.0, 10.0];
    assert_eq!(beacon.states(&gauge("free", &[]), &values), "- - - firing - - recovered");
}

#[test]
fn a_counter_is_judged_by_its_rate_and_its_restart_is_no_recovery() {
    let mut beacon = Beacon::new(json!({"series": "errors_total", "above": 1}));
    let counter = Series::new("errors_total", &[], SeriesKind::Counter);
    let values = [5000.0, 5030.0, 5150.0, 0.0, 120.0, 121.0];
    assert_eq!(beacon.states(&counter, &values), "- - firing - - recovered");
}

#[test]
fn each_series_has_its_own_alarm_and_can_be_a_percentage_of_another() {
    let mut beacon = Beacon::new(json!({"series": "free", "percent_of": "size", "below": 10}));
    let mount = |path: &str, free: f64, size: f64| {
        let labels = [("mountpoint", path)];
        [(gauge("free", &labels), free), (gauge("size", &labels), size)]
    };

    let report = beacon.after(&[mount("/", 5.0, 10.0), mount("/var", 50.0, 1000.0)].concat());
    let expected = json!({
        "tag": "firing",
        "state": "firing",
        "series": "free{mountpoint=\"/var\"}",
        "metric": "free",
        "labels": {"mountpoint": "/var"},
        "value": 5.0,
        "level": 10.0,
    });
    assert_eq!(report, Report { events: vec![expected], ..Report::default() });

    let events = beacon.after(&mount("/", 0.5, 10.0)).events;
    let summary: Vec<_> =
        events.iter().map(|event| [&event["tag"], &event["labels"]["mountpoint"]]).collect();
    assert_eq!(json!(summary), json!([["firing", "/"], ["vanished", "/var"]]));
}

#[test]
fn a_beacon_that_has_nothing_to_judge_fails() {
    let mut beacon = Beacon::new(json!({"series": "free", "percent_of": "size", "below": 10}));
    let mut error = |values: &[(Series, f64)]| beacon.after(values).error.unwrap_or_default();
    let free = gauge("free", &[]);

    assert!(error(&[]).contains("no series with a value matches free"));
    assert!(error(&[(free.clone(), f64::NAN)]).contains("no series with a value matches free"));
    assert!(error(&[(free.clone(), 1.0)]).contains("size has no series for the labels of free"));
    assert_eq!(error(&[(free, 1.0), (gauge("size", &[]), 2.0)]), "");
}

#[test]
fn a_beacon_without_an_agent_fails() {
    let options = json!({"series": "a", "above": 1});
    let config = parse("statistic", &json!([options])).expect("a valid beacon");
    let monitor = config.monitor().expect("a built-in beacon");

    let report = Beacon { monitor, ..Beacon::new(options) }.check();

    assert!(report.error.expect("an error").contains("needs the samples of a running minion"));
}

#[test]
fn invalid_options_are_refused_with_the_reason() {
    for (options, expected) in [
        (json!({"above": 1}), "series is missing"),
        (json!({"series": "a b", "above": 1}), "is not a selector of series"),
        (json!({"series": "a"}), "set either above or below"),
        (json!({"series": "a", "above": 1, "below": 0}), "above and below are both set"),
        (json!({"series": "a", "above": "90%"}), "above is \"90%\"; use a number"),
        (json!({"series": "a", "above": 1, "recover_at": 2}), "recover_at is 2; use at most 1"),
        (json!({"series": "a", "below": 1, "recover_at": 0}), "recover_at is 0; use at least 1"),
        (json!({"series": "a", "above": 1, "percent_of": "b{}"}), "use a metric name"),
        (json!({"series": "a", "above": 1, "for": 60}), "unknown option for"),
        (json!({"series": "a", "above": 1, "onchangeonly": false}), "reports only changes"),
        (json!({"series": "a", "above": 1, "run_once": true}), "run_once is true"),
    ] {
        let error = parse("statistic", &json!([options])).expect_err(expected).to_string();
        assert!(error.contains(expected), "{error}");
    }
}
