//! `saltern minion move MINION… [--to MASTER]`: to another master, without a gap in service.
//!
//! ```text
//!   the list ─▶ who is meant, and where ─▶ a page of them is asked ─▶ looked at until they are there, or the time is over ─▶ next page
//! ```

use super::{CliError, Session};
use crate::cli::lookup;
use crate::output::style::{self, BAD};
use crate::output::table::Table;
use crate::output::{Page, document};
use saltern_client::ClientError;
use saltern_wire::api::moves::{MOVE_WITHIN_MS, MOVES_MAX, MoveAnswer, MoveRequest, Stayed};
use saltern_wire::api::{ApiError, ApiErrorCode, MinionList, MinionView};
use saltern_wire::target::glob::Glob;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{MinionId, Value};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// Pause between two looks at those who are on their way.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// How long minions are looked after: as long as a move may take, and until the masters have told
/// each other.
const LOOK_FOR: Duration = Duration::from_millis(MOVE_WITHIN_MS + 2_000);

/// Moves those whom one of `wanted` names, ids or globs.
pub(super) async fn run(
    wanted: &[String],
    to: Option<String>,
    session: &mut Session,
) -> Result<u8, CliError> {
    let answer = session.client.get("/v1/minions", "").await?;
    let list: MinionList = session.fresh(answer)?;
    let ids: Vec<&str> =
        wanted.iter().map(String::as_str).filter(|word| MinionId::new(*word).is_ok()).collect();
    let named = Target { kind: TargetKind::List, expression: ids.join(",") };

    // With globs only, the list is empty, and an empty target is an error.
    let unmatched =
        if ids.is_empty() { Vec::new() } else { lookup::unmatched(&named, session).await? };
    let mut known = wanted.to_vec();
    known.retain(|word| !unmatched.iter().any(|missing| missing.minion.as_str() == word));

    let chosen = choose(&list.minions, if known.is_empty() { wanted } else { &known })?;
    let mut came = MoveReport::default();
    for page in chosen.chunks(MOVES_MAX) {
        let from: BTreeMap<MinionId, String> = page
            .iter()
            .map(|view| (view.id.clone(), view.master.clone().unwrap_or_default()))
            .collect();
        let request = MoveRequest { minions: from.clone(), to: to.clone(), ask: true };

        let asked = session.client.post("/v1/moves", &request).await?;
        let mut pending = came.take(session.fresh(asked)?, &from);
        let mut looks = LOOK_FOR.as_millis() / LOOK_EVERY.as_millis();
        while !pending.is_empty() && looks > 0 {
            looks -= 1;
            tokio::time::sleep(LOOK_EVERY).await;
            let minions =
                pending.iter().filter_map(|id| Some((id.clone(), from.get(id)?.clone()))).collect();
            let request = MoveRequest { minions, to: to.clone(), ask: false };
            let looked = session.client.post("/v1/moves", &request).await?;
            pending = came.take(session.fresh(looked)?, &from);
        }

        came.stayed.extend(pending.into_iter().map(|minion| late(minion, &from)));
    }

    session.screen.show(&came)?;
    let code = lookup::report_unmatched(&unmatched, session)?;
    Ok(if came.stayed.is_empty() { code } else { 1 })
}

/// The minions that are meant. Each of `wanted` has to name one, before any minion is asked.
fn choose<'a>(
    minions: &'a [MinionView],
    wanted: &[String],
) -> Result<Vec<&'a MinionView>, CliError> {
    let globs: Vec<Glob> = wanted.iter().map(|wanted| Glob::new(wanted)).collect();
    for (glob, wanted) in globs.iter().zip(wanted) {
        if !minions.iter().any(|view| glob.matches(view.id.as_str())) {
            let message = format!(
                "no accepted minion matches {wanted:?}, so none was moved: \
                 see `saltern minion list`"
            );
            let failure = ApiError::new(ApiErrorCode::NoMatch, message);
            return Err(CliError::Client(ClientError::Refused { failure }));
        }
    }

    Ok(minions
        .iter()
        .filter(|view| globs.iter().any(|glob| glob.matches(view.id.as_str())))
        .collect())
}

/// What becomes of a minion that was asked and is still where it was.
fn late(minion: MinionId, from: &BTreeMap<MinionId, String>) -> Stayed {
    let master = from.get(&minion).map_or("its master", String::as_str);
    let seconds = MOVE_WITHIN_MS / 1_000;
    let reason = format!(
        "it reached no other master within {seconds} s and works through {master} as before: \
         can its host reach the other one's ports 4505 and 4506?"
    );
    Stayed { minion, reason }
}

/// How it went.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(in crate::cli) struct MoveReport {
    /// Who works through another master now: from which to which.
    moved: BTreeMap<MinionId, Move>,
    /// Who was there before.
    unchanged: Vec<MinionId>,
    /// Who was not moved.
    stayed: Vec<Stayed>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
struct Move {
    from: String,
    to: String,
}

impl MoveReport {
    /// Takes in what a master says of minions that are to leave `from`. Gives who is on the way.
    fn take(&mut self, answer: MoveAnswer, from: &BTreeMap<MinionId, String>) -> Vec<MinionId> {
        for (minion, to) in answer.moved {
            match from.get(&minion).filter(|from| !from.is_empty()) {
                Some(from) if *from == to => self.unchanged.push(minion),
                Some(from) => drop(self.moved.insert(minion, Move { from: from.clone(), to })),
                None => drop(self.moved.insert(minion, Move { from: "-".into(), to })),
            }
        }

        self.stayed.extend(answer.stayed);
        answer.asked
    }

    /// `moved 3 of 5 minions, 1 was there already, 1 stayed`.
    fn summary(&self) -> String {
        let moved = self.moved.len();
        let there = self.unchanged.len();
        let stayed = self.stayed.len();
        let all = moved + there + stayed;
        let mut out = format!("moved {moved} of {all} minion{}", if all == 1 { "" } else { "s" });
        if there > 0 {
            out += &format!(", {there} {} there already", if there == 1 { "was" } else { "were" });
        }
        if stayed > 0 {
            out += &format!(", {stayed} stayed");
        }
        out
    }
}

impl Page for MoveReport {
    fn document(&self) -> Value {
        document(self)
    }

    fn nested(&self) -> String {
        let mut ways: BTreeMap<&Move, usize> = BTreeMap::new();
        self.moved.values().for_each(|way| *ways.entry(way).or_default() += 1);
        let mut out = self.summary() + "\n";
        for (Move { from, to }, count) in ways {
            out += &format!("    {from} -> {to}: {count}\n");
        }

        for Stayed { minion, reason } in &self.stayed {
            out += &format!("    {}: {reason}\n", style::paint(BAD, minion.as_str()));
        }
        out
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "FROM", "TO", "RESULT"]);
        for (minion, Move { from, to }) in &self.moved {
            table.row([minion.to_string(), from.clone(), to.clone(), "moved".into()]);
        }

        for minion in &self.unchanged {
            table.row([minion.to_string(), String::new(), String::new(), "there already".into()]);
        }

        for Stayed { minion, reason } in &self.stayed {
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
    use saltern_wire::Ordinal;
    use saltern_wire::api::Presence;

    fn id(name: &str) -> MinionId {
        MinionId::new(name).expect("an id")
    }

    fn view(name: &str) -> MinionView {
        MinionView {
            id: id(name),
            ordinal: Ordinal(1),
            presence: Presence::Connected,
            master: Some("m1".into()),
            since: None,
            version: None,
            round_trip_us: None,
            last_job: None,
            grains: None,
            coverage: None,
            cloned: None,
            storage_error: None,
            fanout_error: None,
            congestion_refusal: None,
        }
    }

    #[test]
    fn ids_and_globs_choose_and_one_without_a_match_moves_no_minion() {
        let minions = ["db-1", "web-1", "web-2"].map(view);
        let chosen = |wanted: &[&str]| {
            let wanted: Vec<String> = wanted.iter().map(|one| (*one).to_owned()).collect();
            choose(&minions, &wanted)
                .map(|chosen| chosen.iter().map(|view| view.id.to_string()).collect::<Vec<_>>())
        };
        assert_eq!(chosen(&["web-*", "web-1"]).expect("two"), ["web-1", "web-2"], "each once");

        let error = chosen(&["web-*", "mail-*"]).expect_err("no mail server");
        assert_eq!(error.exit_code(), super::super::super::EXIT_NO_MATCH);
        let said = error.to_string();
        assert!(
            said.contains("\"mail-*\"")
                && said.contains("none was moved")
                && said.contains("minion list"),
            "{said}"
        );
    }

    #[test]
    fn it_says_how_many_moved_and_why_others_did_not() {
        let from: BTreeMap<MinionId, String> =
            ["a", "b", "c", "d", "e"].map(|name| (id(name), "m1".to_owned())).into();
        let mut came = MoveReport::default();
        let stayed = vec![Stayed { minion: id("d"), reason: "it is not connected".into() }];
        let moved = [(id("a"), "m2".to_owned()), (id("c"), "m1".to_owned())].into();
        let pending = came.take(MoveAnswer { moved, asked: vec![id("b"), id("e")], stayed }, &from);
        assert_eq!(pending, [id("b"), id("e")]);

        let moved = [(id("b"), "m2".to_owned())].into();
        let pending =
            came.take(MoveAnswer { moved, asked: vec![id("e")], stayed: Vec::new() }, &from);
        came.stayed.extend(pending.into_iter().map(|minion| late(minion, &from)));
        let said = style::plain(&text(&came, Format::Nested));
        assert!(
            said.starts_with(
                "moved 2 of 5 minions, 1 was there already, 2 stayed\n    m1 -> m2: 2\n"
            ),
            "{said}"
        );

        assert!(said.contains("    d: it is not connected\n"), "{said}");
        assert!(
            said.contains(
                "    e: it reached no other master within 10 s and works through m1 as before"
            ),
            "{said}"
        );

        assert_eq!(came.document()["moved"]["a"], serde_json::json!({ "from": "m1", "to": "m2" }));
    }
}
