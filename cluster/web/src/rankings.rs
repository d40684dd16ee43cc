//! The tables of the minions with the worst figures, and of the minions that are running out of
//! disk.

use crate::components::{Tone, badge, code, minion_link, table};
use crate::conditions::{gauge, percent_gauge};
use crate::text::NO_VALUE;
use maud::{Html, html};
use saltern_api_types::statistics::{FilesystemUsage, HostSummary, RankBy, Ranking, Unit};
use saltern_charts::format_value;
use saltern_wire::text::plural;

/// The number of minions in each ranking.
pub(super) const RANKED_MINIONS: usize = 10;

/// Renders the minions that are running out of disk. Renders nothing if there are none, or if
/// `rankings` has no ranking by forecast.
pub(super) fn running_out_of_disk(rankings: &[Ranking]) -> Html {
    let ranking = rankings.iter().find(|ranking| ranking.by == RankBy::Forecast);
    let Some(ranking) = ranking.filter(|ranking| !ranking.hosts.is_empty()) else {
        return Html::default();
    };

    let rows = html! {
        @for host in &ranking.hosts {
            @if let Some(usage) = &host.summary.running_out {
                tr {
                    th scope="row" { (minion_link(&host.minion)) }
                    td { (code(&usage.mountpoint)) }
                    td { (percent_gauge(usage.used_percent)) }
                    td class="wide" { (format_value(usage.available_bytes, Unit::Bytes)) }
                    td { (forecast(usage)) }
                }
            }
        }
    };

    let minions = plural(ranking.ranked, "minion");
    let caption = format!("{} of {minions}, most urgent first", ranking.hosts.len());
    html! {
        h2 { "Running out of disk" }
        (table(&caption, &["Minion", "File system", "Used", "~Available", "Forecast"], rows))
    }
}

/// Renders when a file system will be full, as a warning if it is running out.
pub(super) fn forecast(usage: &FilesystemUsage) -> Html {
    match (usage.forecast_text(), usage.is_running_out()) {
        (Some(forecast), true) => badge(Tone::Warn, forecast),
        (None, true) => badge(Tone::Warn, "nearly full"),
        (Some(forecast), false) => html! { (forecast) },
        (None, false) => html! { span class="soft" { (NO_VALUE) } },
    }
}

/// Renders the rankings by current usage side by side.
pub(super) fn busiest_minions(rankings: &[Ranking]) -> Html {
    let Some(first) = rankings.first().filter(|ranking| ranking.reporting > 0) else {
        return html! {
            p class="empty" { "No minion has reported statistics in the last few minutes." }
        };
    };

    html! {
        div class="rankings" {
            @for ranking in rankings {
                @if let Some(caption) = caption(ranking.by) { (ranking_table(ranking, caption)) }
            }
        }
        @if first.reporting < first.matched {
            p class="hint" {
                "Not ranked: " (plural(first.matched - first.reporting, "minion"))
                " without a recent sample."
            }
        }
    }
}

/// Returns the heading of a ranking, or `None` for the forecast, which has a section of its own.
fn caption(by: RankBy) -> Option<&'static str> {
    match by {
        RankBy::Cpu => Some("Processor"),
        RankBy::Load => Some("Load per processor"),
        RankBy::Memory => Some("Memory"),
        RankBy::Disk => Some("Fullest file system"),
        RankBy::Forecast => None,
    }
}

fn ranking_table(ranking: &Ranking, caption: &str) -> Html {
    html! {
        table {
            caption { (caption) }
            tbody {
                @for host in &ranking.hosts {
                    tr {
                        th scope="row" { (minion_link(&host.minion)) }
                        td { (figure(ranking.by, &host.summary).unwrap_or_default()) }
                    }
                }
                @if ranking.hosts.is_empty() {
                    tr { td class="empty" { "No figures yet." } }
                }
            }
        }
    }
}

/// Renders the figure by which a minion is ranked, or returns `None` if the minion lacks it.
fn figure(by: RankBy, summary: &HostSummary) -> Option<Html> {
    Some(match by {
        RankBy::Cpu => percent_gauge(summary.cpu_percent?),
        RankBy::Memory => percent_gauge(summary.memory_percent?),
        RankBy::Load => {
            // The bar is full when there is one runnable process for each processor.
            let load = summary.load? / summary.processors.unwrap_or(1.0).max(1.0);
            gauge(load * 100.0, &format!("{load:.2}"))
        }
        RankBy::Disk | RankBy::Forecast => filesystem_gauge(summary.fullest.as_ref()?),
    })
}

/// Renders the usage of a file system. The tooltip names the mount point.
pub(super) fn filesystem_gauge(usage: &FilesystemUsage) -> Html {
    html! { span title=(usage.text()) { (percent_gauge(usage.used_percent)) } }
}
