//! The output of `saltern package`. A shortened list keeps every security update.

use crate::cli::minion::groups;
use crate::output::table::{ROWS_MAX, Table};
use crate::output::{List, Printable, document, names, style};
use saltern_api_types::packages::{
    MinionPackages, MinionPatchStatus, PackageHistoryPage, PackageSearchPage, PatchOverview,
    PatchStatus, PatchStatusPage, UNKNOWN_AGE, age_text, change_text,
};
use saltern_wire::Value;
use saltern_wire::text::plural;

/// The output of `package status`.
pub(super) struct Statuses<'a>(pub(super) &'a PatchStatusPage);

/// Returns the output of `package search`.
pub(super) fn search(found: &PackageSearchPage) -> List {
    let has_ids = found.packages.iter().any(|group| !group.minions.is_empty());
    let mut headings = vec!["PACKAGE", "ARCH", "VERSION", "MINIONS", "AGE", "STATUS"];
    headings.extend(has_ids.then_some("IDS"));

    let mut table = Table::new(&headings);
    for group in &found.packages {
        let installed = &group.package.installed;
        let mut cells = vec![
            installed.name.clone(),
            installed.architecture.clone(),
            installed.version.clone(),
            group.count.to_string(),
            age_text(group.age_seconds),
            group.package.status_text(),
        ];
        cells.extend(has_ids.then(|| names::fold(&group.minions)));
        table.row_from_slice(&cells, group.package.has_security_update());
    }
    List::new(&found.packages, table).within(found)
}

/// Returns the output of `package list`.
pub(super) fn packages(list: &MinionPackages) -> List {
    let mut table = Table::new(&["PACKAGE", "ARCH", "VERSION", "SOURCE", "UPDATE"]);
    for package in &list.packages {
        let cells = [
            package.installed.name.clone(),
            package.installed.architecture.clone(),
            package.installed.version.clone(),
            package.installed.source.clone(),
            package.update_text(),
        ];
        table.row_with_verdict(cells, package.update.is_some());
    }
    List::new(&list.packages, table).within(list)
}

/// Returns the output of `package history`.
pub(super) fn history(page: &PackageHistoryPage) -> List {
    let mut table = Table::new(&["REPORTED", "PACKAGE", "ARCH", "CHANGE"]);
    for change in &page.changes {
        table.row([
            change.time.to_the_second(),
            change.name.clone(),
            change.architecture.clone(),
            change_text(change),
        ]);
    }
    List::new(&page.changes, table).within(page)
}

/// Returns the numbers of minions by status, and the age of their data.
pub(super) fn overview_line(overview: PatchOverview) -> String {
    let present = PatchStatus::ALL.into_iter().filter(|status| overview.of(*status) > 0);
    let parts: Vec<String> =
        present.map(|status| format!("{} {}", overview.of(status), status.label())).collect();
    format!("{}: {}. {}", plural(overview.all, "minion"), parts.join(", "), overview.age_sentence())
}

/// Returns the lines that follow a list about one `minion`. There are none without a report.
pub(super) fn minion_lines(minion: &MinionPatchStatus) -> Vec<String> {
    let Some(installed) = minion.installed else { return Vec::new() };

    let mut counts = vec![plural(installed, "package")];
    counts.extend(minion.updates.map(|count| plural(count, "pending update")));
    let security = minion.security_updates.filter(|count| *count > 0);
    counts.extend(security.map(|count| format!("{count} for security")));

    let age = match minion.age_seconds {
        Some(_) => format!("The data is {} old.", age_text(minion.age_seconds)),
        None => UNKNOWN_AGE.to_owned(),
    };
    let mut lines = vec![format!("{}: {}. {age}", minion.id, counts.join(", "))];
    lines.extend(minion.restarts().iter().map(|restart| format!("{}: {restart}", minion.id)));
    lines
}

/// Returns what `minion` must have in common with others to share a line. It leaves out the reasons
/// for a reboot and the names of services, which differ from host to host.
fn reason(minion: &MinionPatchStatus) -> String {
    let also_needs_reboot =
        minion.status != PatchStatus::RebootNeeded && !minion.reboot_reasons.is_empty();
    let parts = [
        minion.caveat.as_deref(),
        also_needs_reboot.then_some("also awaiting a reboot"),
        (!minion.outdated_services.is_empty()).then_some("services need a restart"),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

impl Printable for Statuses<'_> {
    fn document(&self) -> Value {
        document(self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.minions.iter().map(document).collect()
    }

    fn text(&self) -> String {
        if self.0.minions.is_empty() { String::new() } else { self.table().text() }
    }

    fn short_text(&self) -> Option<String> {
        if self.0.minions.len() <= ROWS_MAX {
            return None;
        }

        let items = self.0.minions.iter().map(|one| ((one.status, reason(one)), one.id.clone()));
        let mut text = String::new();
        for ((status, reason), minions) in groups::by_reason(items) {
            let mut heading = format!("{} {}", minions.len(), status.label());
            if !reason.is_empty() {
                heading += &format!(" ({})", style::sanitize(&reason));
            }
            let color = if status.needs_attention() { style::WARN } else { style::HEAD };
            text += &format!("{}: {}\n", style::paint(color, &heading), names::abridge(&minions));
        }
        Some(text)
    }

    fn table(&self) -> Table {
        let mut minions: Vec<&MinionPatchStatus> = self.0.minions.iter().collect();
        minions.sort_by_key(|minion| minion.status);

        let number = |count: Option<u32>| count.map_or_else(|| "?".into(), |n| n.to_string());
        let mut table = Table::new(&["MINION", "STATUS", "UPDATES", "SECURITY", "AGE", "DETAILS"]);
        for minion in minions {
            table.row([
                minion.id.to_string(),
                minion.status.as_str().to_owned(),
                number(minion.updates),
                number(minion.security_updates),
                age_text(minion.age_seconds),
                minion.details(),
            ]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_api_types::packages::csv;
    use serde_json::json;

    /// Returns `count` minions, of which a third each are up to date, offline and not rebooted.
    fn fleet(count: u32) -> PatchStatusPage {
        let minion = |number: u32| {
            let (status, caveat, reasons) = match (number - 1) * 3 / count {
                0 => ("up_to_date", None, vec![]),
                1 => ("unknown", Some("the minion is offline"), vec![]),
                _ => ("reboot_needed", None, vec![format!("kernel {number}")]),
            };
            let pending = caveat.is_none().then_some(0);
            let minion = json!({
                "id": format!("web-{number}"), "status": status, "caveat": caveat, "age_seconds": 5,
                "updates": pending, "security_updates": pending,
                "running_kernel": "=1+1", "reboot_reasons": reasons, "outdated_services": [],
            });
            serde_json::from_value(minion).expect("a status")
        };
        let minions = (1..=count).map(minion).collect();
        PatchStatusPage { minions, overview: PatchOverview::default(), next: None }
    }

    #[test]
    fn a_few_minions_are_listed_with_the_most_urgent_first() {
        let expected = "\
MINION  STATUS         UPDATES  SECURITY  AGE  DETAILS
web-3   reboot_needed  0        0         5 s  needs a reboot: kernel 3
web-2   unknown        ?        ?         5 s  the minion is offline
web-1   up_to_date     0        0         5 s  -
";
        assert_eq!(Statuses(&fleet(3)).text(), expected);
        assert_eq!(Statuses(&fleet(3)).short_text(), None);
    }

    #[test]
    fn a_terminal_gets_one_line_for_each_status_and_reason() {
        let text = Statuses(&fleet(6000)).short_text().expect("a short text");

        let expected = "\
2000 awaiting a reboot: web-[4001-6000]
2000 unknown (the minion is offline): web-[2001-4000]
2000 up to date: web-[1-2000]
";
        assert_eq!(style::strip_colors(&text), expected);
    }

    #[test]
    fn a_spreadsheet_gets_no_formula_and_no_doubtful_zero() {
        let bytes = csv::of_statuses(&fleet(3).minions).expect("CSV");

        let text = String::from_utf8(bytes).expect("UTF-8");
        assert_eq!(text.lines().nth(2), Some("web-2,unknown,,,,'=1+1,,,the minion is offline,,5"));
    }

    #[test]
    fn a_shortened_search_keeps_every_security_update() {
        let group = |number: u32| {
            let is_security = number == 99;
            json!({
                "name": format!("lib{number}"), "architecture": "all", "version": "1",
                "source": "", "source_version": "", "is_held": is_security, "count": 6000,
                "status": if is_security { "security_update" } else { "other_update" },
                "update": {
                    "name": "", "architecture": "", "version": "2", "is_security": is_security,
                },
            })
        };
        let packages = serde_json::from_value((0..100).map(group).collect()).expect("packages");
        let found = PackageSearchPage { packages, overview: PatchOverview::default(), next: None };

        let text = search(&found).short_text().expect("a short text");

        assert!(text.ends_with("security update to 2, on hold\n… and 60 more rows\n"), "{text}");
    }
}
