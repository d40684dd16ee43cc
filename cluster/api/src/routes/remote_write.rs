//! The warnings about remote write in the cluster's status, which `saltern doctor` shows.

use saltern_api_types::{ClusterWarning, Resource};
use saltern_model::remote_write::{DropReason, RemoteWriteStatus};
use saltern_wire::time::human;
use std::time::Duration;

/// The lag from which remote write counts as behind. The alert has the same limit.
const LAG_MAX: Duration = Duration::from_secs(300);

/// The page that explains all of these warnings.
const RUNBOOK: &str = "see runbook/remote-write.md in the documentation";

/// Returns the warnings for the `status` of the master named `master`. They name no minion, because
/// every viewer can read them.
pub(super) fn warnings(master: &str, status: &RemoteWriteStatus) -> Vec<ClusterWarning> {
    let warning = |text: String, remedy: &str, is_error| ClusterWarning {
        check: "remote_write".into(),
        subject: master.into(),
        about: Some(Resource::Master(master.into())),
        text,
        remedy: format!("{remedy}; {RUNBOOK}"),
        is_error,
    };
    let mut warnings = Vec::new();

    let lag = Duration::from_millis(status.lag_ms);
    if let Some(failure) = &status.failure {
        let text = format!("remote write fails, and is {} behind: {failure}", human(lag));
        let remedy = "check the receiver and the key `statistics_remote_write`";
        warnings.push(warning(text, remedy, lag > LAG_MAX));
    } else if lag > LAG_MAX {
        let text = format!("remote write is {} behind", human(lag));
        warnings.push(warning(text, "check the load of the receiver", false));
    }

    for reason in &status.recent_drops {
        let (text, remedy) = match reason {
            DropReason::Late => (
                "the receiver of remote write has refused late statistics in the last hour",
                "set `storage.tsdb.out_of_order_time_window: 2d` in prometheus.yml",
            ),
            DropReason::Refused => (
                "the receiver of remote write has refused statistics in the last hour",
                "the master's log names the minion and quotes the response",
            ),
            DropReason::Expired => (
                "statistics were deleted before the receiver of remote write took them",
                "the receiver has a gap, because rows wait for two days at most",
            ),
        };
        warnings.push(warning(text.into(), remedy, false));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_late_rows_name_the_setting_of_prometheus() {
        let mut status = RemoteWriteStatus::default();
        assert!(warnings("m1", &status).is_empty());

        status.recent_drops.push(DropReason::Late);

        assert!(warnings("m1", &status)[0].remedy.contains("out_of_order_time_window"));
    }

    #[test]
    fn a_failure_becomes_an_error_when_it_lasts() {
        let errors = |lag_ms, failure: Option<&str>| -> Vec<bool> {
            let failure = failure.map(str::to_owned);
            let status = RemoteWriteStatus { lag_ms, failure, ..RemoteWriteStatus::default() };
            warnings("m1", &status).iter().map(|warning| warning.is_error).collect()
        };

        assert_eq!(errors(20_000, Some("no route")), [false]);
        assert_eq!(errors(301_000, Some("no route")), [true]);
        assert_eq!(errors(301_000, None), [false]);
    }
}
