//! `saltern package`: shows what the masters know about the packages of minions.
//!
//! Only the list goes to stdout. The age of its data and the warnings about missing data go to
//! stderr, so that an operator also sees them when the list is piped or saved.

mod pages;

use super::lookup::{CsvOption, TimeBound, one_of, parse_time};
use super::minion::no_match;
use super::target::TargetOptions;
use super::{CliError, EXIT_MISSING, EXIT_NO_MATCH, Session};
use crate::output::Printable;
use crate::output::style::sanitize;
use saltern_api_types::endpoints::{
    Endpoint, ListPackageChanges, ListPackages, ListPatchStatus, SearchPackages,
};
use saltern_api_types::packages::{
    MinionPackages, MinionPatchStatus, PackageHistoryPage, PackageSearchPage, PatchOverview,
    PatchStatus, PatchStatusPage, csv,
};
use saltern_api_types::query::{
    PackageHistoryQuery, PackageListQuery, PackageSearchQuery, PatchStatusQuery,
};
use saltern_wire::MinionId;
use saltern_wire::text::plural;
use std::io;

/// The subcommands of `saltern package`.
#[derive(Debug, clap::Subcommand)]
pub enum PackageCommand {
    /// Find the minions that have a package, by version and pending update
    ///
    /// Hosts that need a reboot have rows of their own, because they may still run an older
    /// version. So do minions without current data.
    #[command(after_help = "\
Examples:
  saltern package search 'openssh*'
  saltern package search openssl 'web-*' --minions

Exit codes:
  0   a package matches
  2   no minion has such a package, or no minion matches the target
  3   no package matches, but some minions have no current data")]
    Search(SearchArguments),
    /// Show which minions need updates or a reboot, and which are unknown
    ///
    /// The most urgent minions come first. On a terminal, a long list has one line for each group
    /// of minions with the same status and reason.
    #[command(after_help = "Examples:\n  saltern package status\n  saltern package status 'db-*' \
                            --status reboot_needed")]
    Status(StatusArguments),
    /// List a minion's installed packages, with their pending updates
    #[command(after_help = "Example:\n  saltern package list web-a --updates")]
    List(ListArguments),
    /// List the changes to a minion's packages in the last 400 days, newest first
    ///
    /// Changes that were made by hand are included.
    #[command(after_help = "Example:\n  saltern package history web-a --since 30d")]
    History(HistoryArguments),
}

/// The arguments of `saltern package search`.
#[derive(Debug, clap::Args)]
pub struct SearchArguments {
    /// The name of a package or of its source package, which may have wildcards
    #[arg(value_name = "GLOB")]
    name: String,
    /// The minions to search
    #[arg(value_name = "TARGET", default_value = "*")]
    target: String,
    /// Also name the minions. With --csv, each of them gets a row
    #[arg(long)]
    minions: bool,
    #[command(flatten)]
    csv: CsvOption,
    #[command(flatten)]
    target_options: TargetOptions,
}

/// The arguments of `saltern package status`.
#[derive(Debug, clap::Args)]
pub struct StatusArguments {
    /// The minions to list
    #[arg(value_name = "TARGET", default_value = "*")]
    target: String,
    /// List only minions with this status
    #[arg(long, value_name = "STATUS")]
    #[arg(value_parser = one_of(&PatchStatus::ALL, PatchStatus::as_str))]
    status: Option<PatchStatus>,
    #[command(flatten)]
    csv: CsvOption,
    #[command(flatten)]
    target_options: TargetOptions,
}

/// The arguments of `saltern package list`.
#[derive(Debug, clap::Args)]
pub struct ListArguments {
    /// The id of the minion
    id: MinionId,
    /// List only packages with a pending update
    #[arg(long)]
    updates: bool,
    #[command(flatten)]
    csv: CsvOption,
}

/// The arguments of `saltern package history`.
#[derive(Debug, clap::Args)]
pub struct HistoryArguments {
    /// The id of the minion
    id: MinionId,
    /// List only changes since this time, such as 30d (ago) or 2026-11-23
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<TimeBound>,
    #[command(flatten)]
    csv: CsvOption,
}

/// Runs a `saltern package` subcommand and returns its exit code.
///
/// Fails if the arguments are invalid, no minion matches, a request fails, or output cannot be
/// written.
pub async fn run(command: PackageCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        PackageCommand::Search(arguments) => return search(arguments, session).await,
        PackageCommand::Status(arguments) => status(arguments, session).await?,
        PackageCommand::List(arguments) => list(arguments, session).await?,
        PackageCommand::History(arguments) => history(arguments, session).await?,
    }
    Ok(0)
}

async fn search(arguments: SearchArguments, session: &mut Session) -> Result<u8, CliError> {
    let mut query = PackageSearchQuery {
        name: arguments.name,
        selection: arguments.target_options.target(arguments.target)?.into(),
        minions: arguments.minions,
        after: None,
        limit: None,
    };

    let mut packages = Vec::new();
    let found = loop {
        let response = session.client.send(SearchPackages.query(&query)).await?;
        let mut page: PackageSearchPage = session.unwrap_response(response)?;
        packages.append(&mut page.packages);
        if page.next.is_none() {
            break PackageSearchPage { packages, ..page };
        }
        query.after = page.next;
    };
    let overview = found.overview;
    require_minions(overview)?;

    let to_csv = if arguments.minions { csv::of_group_members } else { csv::of_groups };
    let if_empty = format!("No minion has reported a package that matches {:?}.", query.name);
    print(&pages::search(&found), || to_csv(&found.packages), arguments.csv, &if_empty, session)?;

    let searched = plural(overview.all, "minion");
    note(&format!("Searched {searched}. {}", overview.age_sentence()), session)?;
    if let Some(gap) = overview.gap_text() {
        session.screen.warn(&format!("{gap}; run `saltern package status` to see why"))?;
    }

    Ok(match (found.packages.is_empty(), overview.without_current_data) {
        (false, _) => 0,
        (true, 0) => EXIT_NO_MATCH,
        (true, _) => EXIT_MISSING,
    })
}

async fn status(arguments: StatusArguments, session: &mut Session) -> Result<(), CliError> {
    let mut query = PatchStatusQuery {
        selection: arguments.target_options.target(arguments.target)?.into(),
        status: arguments.status,
        ..PatchStatusQuery::default()
    };

    let mut minions = Vec::new();
    let all = loop {
        let response = session.client.send(ListPatchStatus.query(&query)).await?;
        let mut page: PatchStatusPage = session.unwrap_response(response)?;
        minions.append(&mut page.minions);
        if page.next.is_none() {
            break PatchStatusPage { minions, ..page };
        }
        query.after = page.next;
    };
    require_minions(all.overview)?;

    let to_csv = || csv::of_statuses(&all.minions);
    print(&pages::Statuses(&all), to_csv, arguments.csv, "No minion has this status.", session)?;
    note(&pages::overview_line(all.overview), session)?;
    if all.overview.security_updates > 0 {
        note("To install them, run: saltern apply TARGET --patch security --waves", session)?;
    }
    Ok(())
}

async fn list(arguments: ListArguments, session: &mut Session) -> Result<(), CliError> {
    let query = PackageListQuery { updates: arguments.updates };
    let response = session.client.send(ListPackages { id: arguments.id }.query(&query)).await?;
    let list: MinionPackages = session.unwrap_response(response)?;

    let subject = if arguments.updates { "updates" } else { "packages" };
    let if_empty = format!("The minion has reported no {subject}.");
    print(&pages::packages(&list), || csv::of_packages(&list), arguments.csv, &if_empty, session)?;
    describe_minion(&list.minion, session)
}

async fn history(arguments: HistoryArguments, session: &mut Session) -> Result<(), CliError> {
    // Without a limit, one page has the whole history.
    let query = PackageHistoryQuery {
        since: arguments.since.and_then(TimeBound::at),
        since_ms: arguments.since.and_then(TimeBound::ago_ms),
        ..PackageHistoryQuery::default()
    };
    let call = ListPackageChanges { id: arguments.id }.query(&query);
    let response = session.client.send(call).await?;
    let page: PackageHistoryPage = session.unwrap_response(response)?;

    let if_empty = "The minion has reported no change in this period.";
    print(&pages::history(&page), || csv::of_history(&page), arguments.csv, if_empty, session)?;
    describe_minion(&page.minion, session)
}

fn require_minions(overview: PatchOverview) -> Result<(), CliError> {
    if overview.all == 0 {
        return Err(no_match("no minion matches; run `saltern minion list` to see all minions"));
    }
    Ok(())
}

/// Prints `list`, or the result of `to_csv` if `option` is set.
fn print(
    list: &dyn Printable,
    to_csv: impl FnOnce() -> io::Result<Vec<u8>>,
    option: CsvOption,
    if_empty: &str,
    session: &mut Session,
) -> Result<(), CliError> {
    if option.is_set(session)? {
        Ok(session.screen.write_bytes(&to_csv()?)?)
    } else {
        Ok(session.screen.show_list(list, if_empty)?)
    }
}

/// Prints the status of `minion` and the age of its data, and warns if the data is in doubt.
fn describe_minion(minion: &MinionPatchStatus, session: &mut Session) -> Result<(), CliError> {
    for line in pages::minion_lines(minion) {
        note(&line, session)?;
    }
    if let Some(caveat) = &minion.caveat {
        session.screen.warn(&sanitize(&format!("this answer may be incomplete: {caveat}")))?;
    }
    Ok(())
}

/// Writes `line` to stderr, unless the output is a document that has the same facts.
fn note(line: &str, session: &mut Session) -> io::Result<()> {
    if session.screen.format().is_human_readable() {
        session.screen.note(&sanitize(line))?;
    }
    Ok(())
}
