//! `saltern minion move TARGET [--to MASTER]`: moves minions to another master without
//! interrupting their service.
//!
//! The command selects the minions from the minion list and handles them in chunks. For each chunk
//! it requests the move, then polls until all minions have arrived or the time is up.

use super::{CliError, Session, groups, no_match};
use crate::cli::lookup;
use crate::output::style::{self, BAD};
use crate::output::table::{ROWS_MAX, Table};
use crate::output::{Printable, document, names};
use saltern_api_types::MinionList;
use saltern_api_types::endpoints::{Endpoint, ListMinions, MoveMinions};
use saltern_api_types::moves::{
    MOVE_WITHIN_MS, MOVES_MAX, MoveRequest, MoveResponse, UnmovedMinion,
};
use saltern_api_types::query::MinionQuery;
use saltern_wire::target::Target;
use saltern_wire::{MinionId, Value};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval between two polls of the minions that are still moving to another master.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The total time for which minions that are moving to another master are polled. It covers the
/// longest move, plus the time for the masters to inform each other.
const POLL_DURATION: Duration = Duration::from_millis(MOVE_WITHIN_MS + 2_000);

/// Moves the minions that match `target` to the master `to`, or each to a master of its own choice,
/// and prints a report.
///
/// Returns the exit code 1 if a minion could not be moved, `EXIT_MISSING` if a listed id is not an
/// accepted minion, and otherwise 0. Fails with `NoMatch` if the target matches no minion.
pub(super) async fn run(
    target: Target,
    to: Option<String>,
    session: &mut Session,
) -> Result<u8, CliError> {
    let query = MinionQuery::of(target.clone());
    let response = session.client.send(ListMinions.query(&query)).await?;
    let list: MinionList = session.unwrap_response(response)?;
    if list.minions.is_empty() {
        return Err(no_match(format!(
            "no accepted minion matches {:?}, so no minions were moved; check the target with \
             `saltern minion list`",
            target.expression
        )));
    }

    // The ids of unknown minions are reported at the end.
    let unmatched = lookup::find_unmatched_ids(&target, session).await?;

    let mut report = MoveReport::default();
    for chunk in list.minions.chunks(MOVES_MAX) {
        let from: BTreeMap<MinionId, String> = chunk
            .iter()
            .map(|view| (view.id.clone(), view.master.clone().unwrap_or_default()))
            .collect();
        let request = MoveRequest { minions: from.clone(), to: to.clone(), ask: true };

        // Request the moves, then poll the minions that have not arrived yet. With `ask: false`, a
        // request only reports where the minions are.
        let started = session.client.send(MoveMinions.body(&request)).await?;
        let mut pending = report.record(session.unwrap_response(started)?, &from);
        let mut polls_left = POLL_DURATION.as_millis() / POLL_INTERVAL.as_millis();
        while !pending.is_empty() && polls_left > 0 {
            polls_left -= 1;
            tokio::time::sleep(POLL_INTERVAL).await;
            let minions =
                pending.iter().filter_map(|id| Some((id.clone(), from.get(id)?.clone()))).collect();
            let request = MoveRequest { minions, to: to.clone(), ask: false };
            let polled = session.client.send(MoveMinions.body(&request)).await?;
            pending = report.record(session.unwrap_response(polled)?, &from);
        }

        report.stayed.extend(pending.into_iter().map(|minion| timed_out(minion, &from)));
    }

    session.screen.show(&report)?;
    let code = lookup::report_unmatched(&unmatched, session)?;
    Ok(if report.stayed.is_empty() { code } else { 1 })
}

/// Returns the report entry for a minion that was told to move to another master but did not arrive
/// in time. `from` maps each minion to its original master.
fn timed_out(minion: MinionId, from: &BTreeMap<MinionId, String>) -> UnmovedMinion {
    let master = from.get(&minion).map_or("its master", String::as_str);
    let seconds = MOVE_WITHIN_MS / 1_000;
    let reason = format!(
        "the minion did not move from {master} to another master within {seconds} s; check that \
         it is running and can reach ports 4505 and 4506 of the new master"
    );
    UnmovedMinion { minion, reason }
}

/// The result of moving minions to another master.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(in crate::cli) struct MoveReport {
    /// The minions that moved, each with its old and its new master.
    moved: BTreeMap<MinionId, Move>,
    /// The minions that were already on the requested master.
    unchanged: Vec<MinionId>,
    /// The minions that could not be moved, each with the reason.
    stayed: Vec<UnmovedMinion>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
struct Move {
    from: String,
    to: String,
}

impl MoveReport {
    /// Adds a master's response about moving minions to the report. `from` maps each minion to its
    /// original master. Returns the minions that are still moving.
    fn record(
        &mut self,
        response: MoveResponse,
        from: &BTreeMap<MinionId, String>,
    ) -> Vec<MinionId> {
        for (minion, to) in response.moved {
            match from.get(&minion).filter(|from| !from.is_empty()) {
                Some(from) if *from == to => self.unchanged.push(minion),
                Some(from) => {
                    self.moved.insert(minion, Move { from: from.clone(), to });
                }
                None => {
                    self.moved.insert(minion, Move { from: "-".into(), to });
                }
            }
        }

        self.stayed.extend(response.stayed);
        response.asked
    }

    /// Returns a summary such as `moved 4 of 5 minions, 1 could not be moved`.
    fn summary(&self) -> String {
        let moved = self.moved.len();
        let there = self.unchanged.len();
        let stayed = self.stayed.len();
        let all = moved + there + stayed;
        let mut out = format!("moved {moved} of {all} minion{}", if all == 1 { "" } else { "s" });
        if there > 0 {
            out += &format!(
                ", {there} {} already on that master",
                if there == 1 { "was" } else { "were" }
            );
        }
        if stayed > 0 {
            out += &format!(", {stayed} could not be moved");
        }
        out
    }

    /// Returns the summary, followed by the number of minions that went each way.
    fn routes_text(&self) -> String {
        let mut counts_by_route: BTreeMap<&Move, usize> = BTreeMap::new();
        for route in self.moved.values() {
            *counts_by_route.entry(route).or_default() += 1;
        }

        let mut out = self.summary() + "\n";
        for (Move { from, to }, count) in counts_by_route {
            out += &format!("    {from} -> {to}: {count}\n");
        }
        out
    }
}

impl Printable for MoveReport {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        let mut out = self.routes_text();
        for UnmovedMinion { minion, reason } in &self.stayed {
            out += &format!("    {}: {reason}\n", style::paint(BAD, minion.as_str()));
        }
        out
    }

    fn short_text(&self) -> Option<String> {
        if self.stayed.len() <= ROWS_MAX {
            return None;
        }

        let stayed = self.stayed.iter().map(|one| (((), one.reason.clone()), one.minion.clone()));
        let mut out = self.routes_text();
        for (((), reason), minions) in groups::by_reason(stayed) {
            out += &format!("    {}: {reason}\n", style::paint(BAD, &names::fold(&minions)));
        }
        Some(out)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "FROM", "TO", "RESULT"]);
        for (minion, Move { from, to }) in &self.moved {
            table.row([minion.to_string(), from.clone(), to.clone(), "moved".into()]);
        }

        for minion in &self.unchanged {
            table.row([
                minion.to_string(),
                String::new(),
                String::new(),
                "already on that master".into(),
            ]);
        }

        for UnmovedMinion { minion, reason } in &self.stayed {
            table.row([minion.to_string(), String::new(), String::new(), reason.clone()]);
        }

        table.note(self.summary());
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Format, text};

    fn id(name: &str) -> MinionId {
        MinionId::new(name).expect("an id")
    }

    #[test]
    fn a_terminal_gets_one_line_for_many_minions_that_stayed_for_one_reason() {
        let offline = |number| UnmovedMinion {
            minion: id(&format!("web-{number}")),
            reason: "it is not connected".into(),
        };
        let stayed = (1..=800_u32).map(offline).collect();

        let text = MoveReport { stayed, ..MoveReport::default() }.short_text().expect("a text");

        let expected = "moved 0 of 800 minions, 800 could not be moved\n    \
                        web-[1-800]: it is not connected\n";
        assert_eq!(style::strip_colors(&text), expected);
    }

    #[test]
    fn report_counts_moves_and_explains_failures() {
        // Of five minions on m1, a moves at once, c stays on m1, and d is not connected.
        let from: BTreeMap<MinionId, String> =
            ["a", "b", "c", "d", "e"].map(|name| (id(name), "m1".to_owned())).into();
        let mut report = MoveReport::default();
        let stayed = vec![UnmovedMinion { minion: id("d"), reason: "it is not connected".into() }];
        let moved = [(id("a"), "m2".to_owned()), (id("c"), "m1".to_owned())].into();
        let pending =
            report.record(MoveResponse { moved, asked: vec![id("b"), id("e")], stayed }, &from);
        assert_eq!(pending, [id("b"), id("e")]);

        // At the next poll b has arrived. Then e runs out of time.
        let moved = [(id("b"), "m2".to_owned())].into();
        let pending =
            report.record(MoveResponse { moved, asked: vec![id("e")], stayed: Vec::new() }, &from);
        report.stayed.extend(pending.into_iter().map(|minion| timed_out(minion, &from)));
        let output = style::strip_colors(&text(&report, Format::Text));
        assert!(
            output.starts_with(
                "moved 2 of 5 minions, 1 was already on that master, 2 could not be moved\n    \
                 m1 -> m2: 2\n"
            ),
            "{output}"
        );

        assert!(output.contains("    d: it is not connected\n"), "{output}");
        assert!(
            output.contains("    e: the minion did not move from m1 to another master within 10 s"),
            "{output}"
        );

        assert_eq!(
            report.document()["moved"]["a"],
            serde_json::json!({ "from": "m1", "to": "m2" })
        );
    }
}
