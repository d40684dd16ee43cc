//! Tests of summaries that are computed from a store in memory.

use super::*;
use crate::test_hosts::{
    DAY_MS, HOUR_MS, MINUTE_MS, NOW_MS, TestHosts, filesystem, gauge, machine, times,
};
use saltern_api_types::statistics::CheckStatus;

fn refreshed(hosts: &TestHosts) -> Summaries {
    let summaries = Summaries::default();
    summaries.refresh(&hosts.statistics).unwrap();
    summaries
}

#[test]
fn a_summary_has_the_main_figures_and_the_failing_checks() {
    let hosts = TestHosts::new();
    let host = hosts.insert(1, &times(NOW_MS, 5 * MINUTE_MS, MINUTE_MS), |seconds| {
        let checks = [("dns", 1.0), ("http", 2.0), ("ssh", 0.0)]
            .map(|(check, status)| gauge("nagios_status", &[("check", check)], status));
        let disks = [filesystem("/", 500.0, false), filesystem("/snap", 0.0, true)].concat();
        [machine(seconds, 0.25), disks, checks.to_vec()].concat()
    });

    let summary = refreshed(&hosts).get(host).unwrap();

    assert_eq!((summary.cpu_percent, summary.memory_percent), (Some(25.0), Some(75.0)));
    assert_eq!(badness(&summary, RankBy::Load), Some(0.5));
    assert_eq!(summary.fullest.as_ref().unwrap().text(), "/ is 50 % used");
    assert!(!summary.is_running_out_of_disk());
    let checks: Vec<_> =
        summary.failing_checks.iter().map(|check| (check.name.as_str(), check.status)).collect();
    assert_eq!(checks, [("http", CheckStatus::Critical), ("dns", CheckStatus::Warning)]);
}

#[test]
fn a_file_system_that_grows_for_a_week_gets_a_forecast() {
    let hosts = TestHosts::new();
    let host = hosts.insert(1, &times(NOW_MS, 7 * DAY_MS, 30 * MINUTE_MS), |seconds| {
        let growing = filesystem("/var", 800.0 - 50.0 * seconds / 86_400.0, false);
        [filesystem("/", 100.0, false), growing].concat()
    });

    let summary = refreshed(&hosts).get(host).unwrap();

    assert_eq!(summary.running_out.as_ref().unwrap().text(), "/var is 55 % used, full in 9 days");
    assert_eq!(summary.fullest.as_ref().unwrap().text(), "/ is 90 % used");
}

#[test]
fn sudden_growth_is_noticed_within_an_hour() {
    let hosts = TestHosts::new();
    let host = hosts.insert(1, &times(NOW_MS, 8 * HOUR_MS, MINUTE_MS), |seconds| {
        filesystem("/", 800.0 - 200.0 * (seconds / 3_600.0 - 7.0).max(0.0), false)
    });

    let details = Summaries::default().examine(&hosts.statistics, host).unwrap().unwrap();

    assert_eq!(details.filesystems[0].forecast_text().unwrap(), "full in 3 hours");
}

#[test]
fn a_silent_host_keeps_its_figures_but_is_not_current_until_it_reports_again() {
    let hosts = TestHosts::new();
    let host = hosts.insert(1, &[NOW_MS], |_| filesystem("/", 10.0, false));
    let summaries = refreshed(&hosts);
    assert!(summaries.get(host).unwrap().is_running_out_of_disk());

    hosts.advance(4 * MINUTE_MS);
    summaries.refresh(&hosts.statistics).unwrap();
    let silent = summaries.get(host).unwrap();
    assert!(silent.running_out.is_some() && !silent.is_running_out_of_disk());

    hosts.insert(1, &[NOW_MS + 4 * MINUTE_MS], |seconds| machine(seconds, 0.5));
    summaries.refresh(&hosts.statistics).unwrap();
    let back = summaries.get(host).unwrap();
    assert_eq!((back.is_current, back.load, &back.running_out), (true, Some(2.0), &None));
}

#[test]
fn the_usage_of_processors_is_the_same_whether_rows_arrive_singly_or_together() {
    let hosts = TestHosts::new();
    let summaries = Summaries::default();
    let mut usages = Vec::new();

    // The processors are idle for four minutes and then busy. No refresh follows minute 6.
    for minute in 0..9_u32 {
        hosts.advance(MINUTE_MS);
        let seconds = f64::from(minute) * 60.0;
        let busy = (seconds - 240.0).max(0.0) / seconds.max(1.0);
        let host = hosts.insert(1, &[hosts.statistics.now_ms()], |_| machine(seconds, busy));
        if minute == 6 {
            continue;
        }

        summaries.refresh(&hosts.statistics).unwrap();
        let usage = summaries.get(host).unwrap().cpu_percent;
        assert_eq!(usage, refreshed(&hosts).get(host).unwrap().cpu_percent, "minute {minute}");
        usages.extend(usage.map(f64::round));
    }

    assert_eq!(usages, [0.0, 0.0, 0.0, 0.0, 33.0, 100.0, 100.0]);
}
