//! A plan or a state run over many minions: one entry for each distinct change, with its minions
//! and its diff.

use super::style::{BAD, HEAD, KEY, PLAIN, TEXT, WARN, clean, paint};
use super::table::Table;
use super::{Page, document};
use saltern_wire::api::changes::{Change, Changes};
use saltern_wire::{MinionId, Value};
use std::collections::{BTreeMap, BTreeSet};

/// Minions that an entry names; `-o json` has all.
const NAMES_MAX: usize = 10;

impl Page for Changes {
    fn document(&self) -> Value {
        document(self)
    }

    fn nested(&self) -> String {
        let mut text: String = self.changes.iter().map(entry).collect();
        for (message, minions) in &self.errors {
            text += &format!("{} {}\n", paint(BAD, "no state ran:"), names(minions));
            text.extend(message.lines().map(detail));
        }

        if !self.commands.is_empty() {
            text += "commands that the tree ran to find out:\n";
            text.extend(self.commands.keys().flat_map(|command| command.lines()).map(detail));
        }

        let mut absent = BTreeMap::<_, Vec<_>>::new();
        self.missing
            .iter()
            .for_each(|one| absent.entry(&one.reason).or_default().push(one.minion.clone()));
        for (reason, minions) in absent {
            text +=
                &format!("{} {} ({})\n", paint(WARN, "no answer:"), names(&minions), clean(reason));
        }

        text + &summary(self) + "\n"
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "STATUS", "FUNCTION", "NAME", "SOURCE"]);
        let mut rows = Vec::new();
        for Change { state, minions } in &self.changes {
            let row = |minion| {
                [
                    MinionId::as_str(minion),
                    state.label(),
                    &state.function,
                    &state.name,
                    &state.source,
                ]
            };
            rows.extend(minions.iter().map(row));
        }

        for (message, minions) in &self.errors {
            rows.extend(
                minions.iter().map(|minion| [minion.as_str(), "no state ran", "", message, ""]),
            );
        }

        rows.extend(
            self.missing.iter().map(|one| [one.minion.as_str(), "no answer", "", &one.reason, ""]),
        );
        rows.sort_by_key(|row| row[0]);
        rows.into_iter().for_each(|row| table.row(row.map(str::to_owned)));
        table.note(summary(self));
        table
    }
}

fn entry(Change { state, minions }: &Change) -> String {
    let style = match (state.status.is_failure(), state.is_drift()) {
        (true, _) => BAD,
        (false, true) => WARN,
        (false, false) => TEXT,
    };
    let label = paint(style, state.label());
    let what = paint(HEAD, &clean(&format!("{} {}", state.function, state.name)));
    let details: String = state.details(usize::MAX).iter().map(|line| detail(line)).collect();
    format!("{label}: {what} ({})\n  on {}\n{details}", clean(&state.source), names(minions))
}

fn detail(line: &str) -> String {
    let style = match line.chars().next() {
        Some('+') => TEXT,
        Some('-') => BAD,
        Some(_) | None => PLAIN,
    };
    format!("    {}\n", paint(style, &clean(line)))
}

fn names(minions: &[MinionId]) -> String {
    let named: Vec<_> = minions.iter().take(NAMES_MAX).map(MinionId::as_str).collect();
    let more =
        (minions.len() > NAMES_MAX).then(|| format!(" and {} more", minions.len() - NAMES_MAX));
    paint(KEY, &named.join(", ")) + &more.unwrap_or_default()
}

/// Counts each minion once.
fn summary(all: &Changes) -> String {
    let minions = |failed: bool| {
        let entries =
            all.changes.iter().filter(move |change| change.state.status.is_failure() == failed);
        entries.flat_map(|change| &change.minions)
    };

    let failed: BTreeSet<_> = minions(true).chain(all.errors.values().flatten()).collect();
    let changed: BTreeSet<_> = minions(false).filter(|minion| !failed.contains(minion)).collect();
    let counts = [
        (changed.len(), "with changes"),
        (all.unchanged.len(), "unchanged"),
        (failed.len(), "with failures"),
        (all.missing.len(), "without an answer"),
    ];

    let counts: Vec<_> = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, what)| format!("{count} {what}"))
        .collect();
    let revisions = Some(all.revisions_in_words()).filter(|words| !words.is_empty());
    format!(
        "Minions: {}.{}",
        counts.join(", "),
        revisions.map(|words| format!(" At {words}.")).unwrap_or_default()
    )
}
