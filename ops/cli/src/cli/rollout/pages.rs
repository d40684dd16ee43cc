//! The output of `saltern rollout`: the preview, the list, and one rollout with its waves.

use crate::cli::progress::Followed;
use crate::output::changes::Extent;
use crate::output::progress::{Frame, Mark, Row};
use crate::output::style::sanitize;
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::Answer;
use saltern_api_types::endpoints::{Call, Endpoint, ShowRollout};
use saltern_api_types::equal_changes::replace_word;
use saltern_api_types::preview::ID_PLACEHOLDER;
use saltern_api_types::query::RolloutQuery;
use saltern_model::freeze::name_some;
use saltern_model::rollout::view::RollbackTarget;
use saltern_model::rollout::{
    MinionState, RolloutMinion, RolloutPreview, RolloutSummary, RolloutView, RolloutWait,
    WaveStatus, WaveView,
};
use saltern_wire::text::plural;
use saltern_wire::time::human_millis;
use saltern_wire::{JobId, LogicalTime, MinionId, Value};
use std::collections::BTreeMap;

/// The most minions of a wave that get a row each. In a larger wave, those with the same result
/// share a row.
const ROWS_MAX: usize = 12;

/// Describes a rollout's status and its minions in one line.
pub(super) fn headline(summary: &RolloutSummary) -> String {
    let status = summary.status_text();
    let counts = summary.counts_text();

    // A status that quotes an error has a colon of its own.
    let separator = if status.contains(':') { '.' } else { ':' };
    sanitize(&format!("Rollout {} {status}{separator} {counts}.", summary.id))
}

/// Returns the lines that tell an operator how to continue. They are empty if the rollout needs no
/// operator.
pub(super) fn advice(summary: &RolloutSummary) -> Vec<String> {
    let Some(control) = summary.needed_control() else { return Vec::new() };
    let command = format!("To {} it, run: {}", control.as_str(), control.command_line(summary.id));
    summary.freeze_text().into_iter().chain([command]).collect()
}

/// Describes the waves that a rollout would have, and what it would do after failures.
pub(super) fn describe_preview(preview: &RolloutPreview) -> String {
    let mut text = String::new();
    for (number, minions) in (1..).zip(&preview.waves) {
        let count = plural(minions.len(), "minion");
        text += &format!("Wave {number} has {count}: {}\n", name_some(minions));
    }

    if !preview.unplanned.is_empty() {
        let unplanned = name_some(&preview.unplanned);
        text += &format!("In no wave, because they have no usable plan: {unplanned}\n");
    }

    text += &(sanitize(&preview.stop_text()) + "\n");
    text += &(preview.guard_text() + "\n");
    for step in &preview.back_to {
        text += &(rollback_text(step) + "\n");
    }
    text
}

/// Describes one step of a rollback.
fn rollback_text(step: &RollbackTarget) -> String {
    let job = step.jid.map(|jid| format!(", in job {jid}")).unwrap_or_default();
    sanitize(&format!("Rollback: {step}{job}"))
}

impl Printable for RolloutPreview {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        describe_preview(self)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["WAVE", "MINION"]);
        for (number, minions) in (1_u32..).zip(&self.waves) {
            for minion in minions {
                table.row([number.to_string(), minion.to_string()]);
            }
        }
        table
    }
}

/// The output of the commands that change or follow a rollout. It is one line for a person, and
/// the whole rollout for a program.
pub(super) struct Outcome<'a>(pub(super) &'a RolloutView);

impl Printable for Outcome<'_> {
    fn document(&self) -> Value {
        document(self.0)
    }

    fn text(&self) -> String {
        headline(&self.0.summary) + "\n"
    }

    fn table(&self) -> Table {
        summaries_table(std::slice::from_ref(&self.0.summary))
    }
}

/// The output of `saltern rollout show`.
pub(super) struct RolloutPage<'a> {
    pub(super) view: &'a RolloutView,
    /// The cluster time of the view.
    pub(super) now: LogicalTime,
}

impl RolloutPage<'_> {
    fn text_of(&self, extent: Extent) -> String {
        let summary = &self.view.summary;
        let mut frame = frame_with_title(self.view, headline(summary), self.now, extent);
        let mut notes = vec![origin_text(summary), options_text(self.view)];
        notes.extend(self.view.back_to.iter().map(rollback_text));
        frame.notes.splice(0..0, notes);
        frame.text()
    }
}

impl Printable for RolloutPage<'_> {
    fn document(&self) -> Value {
        document(self.view)
    }

    fn text(&self) -> String {
        self.text_of(Extent::Complete)
    }

    fn short_text(&self) -> Option<String> {
        Some(self.text_of(Extent::Short)).filter(|short| *short != self.text())
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["WAVE", "MINION", "STATE", "JOB", "DETAIL"]);
        for wave in &self.view.waves {
            for entry in &wave.minions {
                table.row([
                    wave.number.to_string(),
                    entry.minion.to_string(),
                    state_text(entry, self.view.summary.stop.is_some()),
                    entry.jid.map(|jid| jid.to_string()).unwrap_or_default(),
                    entry.detail.clone().unwrap_or_default(),
                ]);
            }
        }
        table
    }
}

impl Followed for RolloutView {
    fn next_view(jid: JobId) -> Call<Answer<Self>> {
        ShowRollout { jid }.query(&RolloutQuery { wait: true })
    }

    fn frame(&self, now: LogicalTime) -> Frame {
        let summary = &self.summary;
        let id = summary.id;
        if self.has_ended() {
            return frame_with_title(
                self,
                format!("Rollout {id} of plan {}", summary.plan),
                now,
                Extent::Short,
            );
        }

        let title = format!("Rollout {id}: {}", summary.counts_text());
        let mut frame = frame_with_title(self, title, now, Extent::Short);
        if summary.stop.is_some() {
            frame.notes.insert(0, format!("The rollout {}.", summary.status_text()));
        }
        frame
    }

    fn has_ended(&self) -> bool {
        self.summary.status.has_ended()
    }
}

/// Builds the rows and the notes that describe `view` at the cluster time `now`.
fn frame_with_title(view: &RolloutView, title: String, now: LogicalTime, extent: Extent) -> Frame {
    let summary = &view.summary;
    let mut notes: Vec<String> =
        view.notices.iter().map(|notice| format!("WARNING: {notice}")).collect();

    let failures = view.waves.iter().flat_map(|wave| &wave.minions);
    if let Some(jid) = failures.filter(|entry| entry.failed).find_map(|entry| entry.jid) {
        notes.push(format!("To see a failure in full, run: saltern job show {jid}"));
    }

    // The leader's steps take milliseconds, and would only make the display flicker.
    if let Some(wait) = &summary.waiting_for
        && (*wait != RolloutWait::Leader || now.since(summary.since).as_secs() > 2)
    {
        notes.push(format!("Waiting for {wait}."));
    }
    notes.extend(advice(summary));

    let mut rows: Vec<Row> =
        view.waves.iter().map(|wave| wave_row(wave, summary, now, extent)).collect();
    if !view.unplanned.is_empty() {
        let detail = format!("no usable plan: {}", extent.names(&view.unplanned, true));
        rows.push(Row::new(Mark::Skipped, "no wave", detail));
    }

    Frame { title, rows, notes }
}

/// Builds the row of one wave, with rows for its minions once it has begun.
fn wave_row(wave: &WaveView, summary: &RolloutSummary, now: LogicalTime, extent: Extent) -> Row {
    let name = format!("wave {}", wave.number);
    let awaits_approval = summary.waiting_for == Some(RolloutWait::Approval { wave: wave.number });
    let not_begun =
        |mark, reason| Row::new(mark, &name, format!("{reason}{}", wave.minions_text()));

    let mark = match wave.status {
        WaveStatus::Pending if summary.stop.is_some() => {
            return not_begun(Mark::Skipped, "not begun: ");
        }
        WaveStatus::Pending if awaits_approval => {
            return not_begun(Mark::Waiting, "needs approval: ");
        }
        WaveStatus::Pending => return not_begun(Mark::Pending, ""),
        WaveStatus::Applying | WaveStatus::Checking => Mark::Running,
        WaveStatus::Soaking => Mark::Waiting,
        WaveStatus::Done => Mark::Succeeded,
        WaveStatus::Skipped => Mark::Skipped,
        WaveStatus::Failed | WaveStatus::Stopped => Mark::Failed,
    };

    let mut detail = format!("{}, {}", plural(wave.minions.len(), "minion"), wave.status);
    if let Some(user) = &wave.approved_by {
        detail += &format!(", approved by {user}");
    }
    Row {
        elapsed: wave.started.map(|started| wave.ended.unwrap_or(now).since(started)),
        children: minion_rows(&wave.minions, summary.stop.is_some(), extent),
        ..Row::new(mark, name, detail)
    }
}

/// Builds the rows for the minions of one wave. `has_stopped` says that no further minion will
/// start.
fn minion_rows(minions: &[RolloutMinion], has_stopped: bool, extent: Extent) -> Vec<Row> {
    let describe = |entry: &RolloutMinion| {
        let mark = match entry.state {
            MinionState::Pending if has_stopped => {
                return (Mark::Skipped, "not changed".to_owned());
            }
            MinionState::Pending => return (Mark::Pending, String::new()),
            MinionState::Applying | MinionState::RollingBack => Mark::Running,
            MinionState::Absent | MinionState::Frozen => Mark::Skipped,
            MinionState::Healthy | MinionState::RolledBack if !entry.failed => Mark::Succeeded,
            MinionState::Healthy
            | MinionState::RolledBack
            | MinionState::Failed
            | MinionState::Lost
            | MinionState::NotRolledBack => Mark::Failed,
        };
        match &entry.detail {
            Some(detail) if entry.state == MinionState::Failed => (mark, detail.clone()),
            Some(detail) => (mark, format!("{}; {detail}", entry.state)),
            None => (mark, entry.state.to_string()),
        }
    };

    if minions.len() <= ROWS_MAX {
        let row = |entry: &RolloutMinion| {
            let (mark, detail) = describe(entry);
            Row::new(mark, entry.minion.as_str(), detail)
        };
        return minions.iter().map(row).collect();
    }

    // Every distinct failure gets its own row.
    let mut groups: BTreeMap<(u8, MinionState, String), Vec<&RolloutMinion>> = BTreeMap::new();
    for entry in minions {
        let detail = entry.detail.as_deref().filter(|_| entry.failed).unwrap_or_default();
        let detail = replace_word(detail, entry.minion.as_str(), ID_PLACEHOLDER);
        groups.entry((entry.rank(), entry.state, detail)).or_default().push(entry);
    }

    let mut rows = Vec::new();
    for group in groups.values() {
        let (mark, detail) = describe(group[0]);
        let is_shared = group.iter().all(|entry| entry.detail == group[0].detail);
        let detail = if is_shared {
            detail
        } else {
            replace_word(&detail, group[0].minion.as_str(), ID_PLACEHOLDER)
        };
        let ids: Vec<MinionId> = group.iter().map(|entry| entry.minion.clone()).collect();
        let names = extent.names(&ids, mark == Mark::Failed);
        let detail = format!("{names}  {detail}");
        rows.push(Row::new(mark, plural(ids.len(), "minion"), detail.trim_end()));
    }
    rows
}

/// Describes a minion's state, and whether it had failed before it was rolled back. `has_stopped`
/// says that no further minion will start.
fn state_text(entry: &RolloutMinion, has_stopped: bool) -> String {
    let is_obvious = matches!(entry.state, MinionState::Failed | MinionState::Lost);
    if entry.failed && !is_obvious {
        format!("failed, {}", entry.state)
    } else if has_stopped && entry.state == MinionState::Pending {
        "not changed".to_owned()
    } else {
        entry.state.to_string()
    }
}

/// Says who has started a rollout, when, and with which plan.
fn origin_text(summary: &RolloutSummary) -> String {
    let RolloutSummary { user, plan, target, .. } = summary;
    format!(
        "Started by {user} at {}, with plan {plan} for {target}.",
        summary.started.to_the_second()
    )
}

/// Lists the options of a rollout that differ from having none.
fn options_text(view: &RolloutView) -> String {
    let duration = |name, millis| (millis > 0).then(|| format!("{name} {}", human_millis(millis)));
    let options = [
        Some(format!("batch {}", view.concurrency)),
        duration("offline limit", view.timeout_ms),
        duration("time limit", view.time_limit_ms),
        duration("confirm within", view.confirm_within_ms).or_else(|| Some("unguarded".to_owned())),
        view.undo_on_failure.then(|| "undo on failure".to_owned()),
        duration("healthy for", view.healthy_for_ms),
        duration("soak", view.soak_ms),
        view.check_site.as_ref().map(|site| format!("check at {site}")),
        view.approve.then(|| "with approval".to_owned()),
        view.window.as_ref().map(|window| format!("window {window}")),
        view.back_to.is_empty().then(|| "no rollback".to_owned()),
    ];
    format!("Options: {}.", options.into_iter().flatten().collect::<Vec<_>>().join(", "))
}

/// Builds a table with one row for each rollout.
pub(super) fn summaries_table(rollouts: &[RolloutSummary]) -> Table {
    let mut table = Table::new(&[
        "ID", "STATUS", "WAVE", "CHANGED", "FAILED", "BUDGET", "FROZEN", "TARGET", "USER",
        "STARTED",
    ])
    .with_wide_column("TARGET");
    for rollout in rollouts {
        table.row([
            rollout.id.to_string(),
            rollout.status.to_string(),
            format!("{}/{}", rollout.wave, rollout.wave_count),
            format!("{}/{}", rollout.changed, rollout.minions),
            rollout.failed.to_string(),
            rollout.budget.to_string(),
            rollout.frozen.to_string(),
            rollout.target.clone(),
            rollout.user.clone(),
            rollout.started.to_the_second(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minion(number: usize, state: MinionState, detail: Option<&str>) -> RolloutMinion {
        RolloutMinion {
            minion: MinionId::new(format!("web-{number}")).expect("an id"),
            state,
            failed: detail.is_some(),
            jid: None,
            detail: detail.map(str::to_owned),
        }
    }

    #[test]
    fn a_minion_that_failed_is_still_marked_as_failed_after_a_rollback() {
        let minions = [
            minion(1, MinionState::RolledBack, None),
            minion(2, MinionState::RolledBack, Some("port 80 is closed")),
            minion(3, MinionState::Pending, None),
        ];

        let expected = [
            Row::new(Mark::Succeeded, "web-1", "rolled back"),
            Row::new(Mark::Failed, "web-2", "rolled back; port 80 is closed"),
            Row::new(Mark::Skipped, "web-3", "not changed"),
        ];
        assert_eq!(minion_rows(&minions, true, Extent::Short), expected);
    }

    #[test]
    fn a_large_wave_groups_its_minions_and_begins_with_the_failures() {
        let mut minions: Vec<RolloutMinion> =
            (0..1000).map(|number| minion(number, MinionState::Healthy, None)).collect();
        minions.push(minion(1000, MinionState::Failed, Some("port 80 is closed")));

        let rows = minion_rows(&minions, false, Extent::Short);

        assert_eq!(rows.len(), 2);
        assert_eq!(rows[0], Row::new(Mark::Failed, "1 minion", "web-1000  port 80 is closed"));
        assert_eq!(rows[1], Row::new(Mark::Succeeded, "1000 minions", "web-[0-999]  healthy"));
    }

    #[test]
    fn a_large_wave_shows_each_distinct_failure() {
        let error = |number| format!("error {}", number % 20);
        let failed = |number| minion(number, MinionState::Failed, Some(&error(number)));
        let minions: Vec<RolloutMinion> = (0..100).map(failed).collect();

        assert_eq!(minion_rows(&minions, true, Extent::Short).len(), 20);
    }
}
