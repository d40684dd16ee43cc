//! The metric of the drift that the cluster's schedules find with `state.plan`.

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use saltern_api_types::automation::{AutomationStatus, ScheduleStatus};
use saltern_delivery::watch::changes::DriftTally;
use saltern_model::automation::{Automation, AutomationId, DefinitionKind};
use saltern_store::{StoreError, Tables};
use saltern_system::lock::Mutex;
use saltern_wire::cast;
use saltern_wire::plan::PLAN;
use std::collections::BTreeMap;

/// The drift that each schedule of plans has found. It is kept between scrapes, because a fleet's
/// plans take too long to read each time.
#[derive(Default)]
pub(super) struct ScheduledDrift {
    /// The tallies. A scrape holds this lock while it reads the tables.
    tallies: Mutex<BTreeMap<AutomationId, DriftTally>>,
    /// The counts after the last update.
    counts: Mutex<Vec<(AutomationId, u64)>>,
}

impl ScheduledDrift {
    /// Reads the new returns of the schedules of plans among `rows`, unless another scrape is doing
    /// so. `statuses` has one entry for each row.
    ///
    /// Fails if the tables cannot be read.
    pub(super) fn update(
        &self,
        tables: &Tables,
        rows: &[Automation],
        statuses: &[AutomationStatus],
    ) -> Result<(), StoreError> {
        let Some(mut tallies) = self.tallies.try_lock() else { return Ok(()) };
        let mut earlier = std::mem::take(&mut *tallies);

        let mut counts = Vec::new();
        for (row, status) in rows.iter().zip(statuses).filter(|(row, _)| makes_plans(row)) {
            let id = &row.definition.id;
            let mut tally = earlier.remove(id).unwrap_or_default();
            if let Some(jid) = status.schedule.as_ref().and_then(ScheduleStatus::last_job) {
                tally.update(tables, jid)?;
            }
            counts.extend(tally.count().map(|count| (id.clone(), count)));
            tallies.insert(id.clone(), tally);
        }

        *self.counts.lock() = counts;
        Ok(())
    }

    /// Removes all series, because there are no schedules.
    pub(super) fn clear(&self) {
        self.counts.lock().clear();
    }

    /// Registers the counts of the last update.
    pub(super) fn register(&self, registry: &mut Registry) {
        let family = Family::<Vec<(&'static str, String)>, Gauge>::default();
        for (id, count) in self.counts.lock().iter() {
            let labels = vec![("schedule", id.to_string())];
            family.get_or_create(&labels).set(cast::saturating::<i64>(*count));
        }

        let help = "The number of minions on which a schedule of `state.plan` found drift when it \
                    last checked them. Other schedules have no series";
        registry.register("schedule_drifted_minions", help, family);
    }
}

fn makes_plans(row: &Automation) -> bool {
    let DefinitionKind::Schedule(schedule) = &row.definition.kind else { return false };
    schedule.function() == PLAN
}
