//! Scheduled backups: how old the newest one is, and whether they work.

use super::{count, counter, gauge, seconds};
use crate::routes::Api;
use prometheus_client::registry::{Registry, Unit};
use std::time::Duration;

/// Nothing is registered on a master that makes none: an alert on a missing figure would never end.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let (Some(schedule), Some(cluster)) = (&api.schedule, api.consensus.tables().cluster()) else {
        return;
    };

    let status = schedule.status(cluster);
    if let Some(age) = status.age_seconds {
        let help = "Time since the newest scheduled backup was finished";
        registry.register_with_unit(
            "backup_age",
            help,
            Unit::Seconds,
            seconds(Duration::from_secs(age)),
        );
    }

    let (made, failed) = schedule.outcomes();
    counter(registry, "backups_created", "Scheduled backups that were made since the start", made);
    counter(registry, "backups_failed", "Scheduled backups that failed since the start", failed);
    let good = u64::from(status.failure.is_none());
    count(registry, "backup_last_success", "1 unless the last scheduled backup failed", good);
    let help = "Length of the newest scheduled backup";
    registry.register_with_unit("backup_newest", help, Unit::Bytes, gauge(status.bytes));
    count(registry, "backups_kept", "Scheduled backups in the directory", status.kept);
}
