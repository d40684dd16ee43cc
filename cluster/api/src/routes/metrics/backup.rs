//! Metrics of scheduled backups: the age of the newest one, and whether they succeed.

use super::{gauge, register_counter, register_gauge, seconds_gauge};
use crate::routes::Api;
use prometheus_client::registry::{Registry, Unit};
use std::time::Duration;

/// Registers the metrics of scheduled backups. A master without a backup schedule registers none,
/// because an alert on its backups would fire forever.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let (Some(schedule), Some(cluster)) = (&api.schedule, api.consensus.tables().cluster()) else {
        return;
    };

    let status = schedule.status(cluster);
    if let Some(age) = status.age_seconds {
        let help = "The time since this master's newest scheduled backup finished, in seconds";
        registry.register_with_unit(
            "backup_age",
            help,
            Unit::Seconds,
            seconds_gauge(Duration::from_secs(age)),
        );
    }

    let (created, failed) = schedule.outcomes();
    register_counter(
        registry,
        "backups_created",
        "The number of scheduled backups that this master has created since it started",
        created,
    );
    register_counter(
        registry,
        "backups_failed",
        "The number of scheduled backups that have failed since this master started",
        failed,
    );
    let last_succeeded = u64::from(status.failure.is_none());
    register_gauge(
        registry,
        "backup_last_success",
        "Whether this master's last scheduled backup succeeded: 0 if it failed, otherwise 1",
        last_succeeded,
    );

    let help = "The size of this master's newest scheduled backup, in bytes";
    registry.register_with_unit("backup_newest", help, Unit::Bytes, gauge(status.bytes));
    register_gauge(
        registry,
        "backups_kept",
        "The number of scheduled backups in this master's backup directory",
        status.kept,
    );
}
