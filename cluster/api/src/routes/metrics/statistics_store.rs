//! Metrics of this master's store of statistics. The statistics themselves are not among them.

use super::{gauge, register_counter, register_gauge, seconds_gauge};
use crate::routes::Api;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};
use saltern_statistics::{Refusal, StoreStatus};

/// The metric label for the reason why a row of statistics was refused.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RefusalLabel {
    reason: &'static str,
}

/// Registers the state of the store, and the counts of its rows.
pub(super) fn register(registry: &mut Registry, api: &Api) {
    let help = "The number of hosts of which this master has statistics";
    register_gauge(registry, "statistics_hosts", help, api.statistics.hosts().len() as u64);

    let status = api.statistics.status();
    register_state(registry, &status);
    register_counts(registry, &status);
}

fn register_state(registry: &mut Registry, status: &StoreStatus) {
    let help = "1 if this master stores new statistics, and 0 if their database has failed or has \
                no room";
    let is_storing = status.is_available && !status.is_full;
    register_gauge(registry, "statistics_storing", help, u64::from(is_storing));
    let help = "1 while this master copies the history of statistics from another master, and 0 \
                otherwise";
    register_gauge(registry, "statistics_copying", help, u64::from(status.is_copying));

    let help = "The size of the statistics on this master, in bytes";
    registry.register_with_unit("statistics_size", help, Unit::Bytes, gauge(status.bytes));
    let help = "The size above which this master deletes the oldest statistics \
                (`statistics_bytes_max`), in bytes";
    registry.register_with_unit("statistics_limit", help, Unit::Bytes, gauge(status.bytes_max));
    let help = "The time that this master's statistics reach back, to the start of their first \
                day, in seconds";
    let history = seconds_gauge(status.history);
    registry.register_with_unit("statistics_history", help, Unit::Seconds, history);
}

fn register_counts(registry: &mut Registry, status: &StoreStatus) {
    let help = "The number of rows of statistics that this master has stored from its own minions";
    register_counter(registry, "statistics_rows_received", help, status.rows_from_minions);
    let help = "The number of rows of statistics that this master has stored from other masters";
    register_counter(registry, "statistics_rows_replicated", help, status.rows_from_masters);

    let refused: Family<RefusalLabel, Counter> = Family::default();
    for refusal in Refusal::ALL {
        let rows = status.rows_refused.get(&refusal).copied().unwrap_or(0);
        refused.get_or_create(&RefusalLabel { reason: refusal.name() }).inc_by(rows);
    }
    let help = "The number of rows of statistics that this master has refused. The label `reason` \
                is `future`, `too_old`, `too_frequent`, `too_many_schemas` (the list of series \
                changes too often) or `invalid`";
    registry.register("statistics_rows_refused", help, refused);

    let help = "The number of times that this master has told a minion to send its statistics \
                later, because of load or a lack of disk space";
    register_counter(registry, "statistics_reports_shed", help, status.reports_shed);
    let help = "The number of times that this master has deleted its oldest hour or day of \
                statistics early, to make room";
    register_counter(registry, "statistics_evictions", help, status.evictions);
    let help = "The number of times that this master has replaced a damaged database of statistics \
                with an empty one";
    register_counter(registry, "statistics_resets", help, status.resets);
}
