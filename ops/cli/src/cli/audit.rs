//! The command `saltern audit`, which shows the audit log or an export of it, or verifies its hash
//! chain.

use super::lookup::{TimeBound, parse_time};
use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{List, Printable, document, nested};
use saltern_api_types::endpoints::{Endpoint, ListAudit, ShowClusterStatus};
use saltern_api_types::query::AuditQuery;
use saltern_api_types::{ApiError, ApiErrorCode, AuditPage, ClusterStatus};
use saltern_client::ClientError;
use saltern_model::audit::{AuditEntry, AuditHead, ChainError, ChainVerifier, DONE};
use saltern_wire::cast;
use saltern_wire::{Decoder, MasterId, Value};
use schemars::JsonSchema;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// The number of entries requested per page when verifying the audit log.
const VERIFY_PAGE_SIZE: usize = 1000;

/// The exit code when the audit log fails verification.
const EXIT_BROKEN: u8 = super::EXIT_DATA;

/// The arguments of `saltern audit`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  saltern audit --action 'key.*' --limit 20\n  saltern audit \
                        --refused -o ndjson\n  saltern audit --verify")]
pub struct AuditArguments {
    /// Show only the actions of this user or token
    #[arg(long, value_name = "NAME")]
    actor: Option<String>,
    /// Show only actions that match this glob, for example 'job.*'
    #[arg(long, value_name = "GLOB")]
    action: Option<String>,
    /// Show only requests that were refused
    #[arg(long)]
    refused: bool,
    /// Show only requests that this master received. Specify its name, or its number if it has been
    /// removed
    #[arg(long, value_name = "MASTER")]
    via: Option<String>,
    /// Show only entries since this time, such as 2d (ago), 2026-11-23 or '2026-11-23 18:00'
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<TimeBound>,
    /// The maximum number of entries to show, newest first
    #[arg(
        long,
        value_name = "N",
        default_value = "50",
        value_parser = clap::value_parser!(u64).range(1..=1_000_000)
    )]
    limit: u64,
    /// Show only entries with a lower number than this; use it to get the next page
    #[arg(long, value_name = "ID")]
    before: Option<u64>,
    /// Read the entire audit log, oldest first, and check that no entry was changed or removed
    #[arg(long, conflicts_with_all = ["actor", "action", "refused", "via", "since", "before"])]
    verify: bool,
    /// Verify an exported audit log against the cluster, and show its entries. The file has one
    /// JSON object per line
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = [
            "actor", "action", "refused", "via", "since", "limit", "before", "verify"
        ]
    )]
    file: Option<PathBuf>,
}

/// Prints the audit entries that match the filters, or verifies the audit log with `--verify`.
/// Returns the exit code.
///
/// Fails if `--via` names an unknown master, if `--file` cannot be read, if a request fails, or if
/// the output cannot be written.
pub async fn run(arguments: AuditArguments, session: &mut Session) -> Result<u8, CliError> {
    if arguments.verify {
        return verify(session).await;
    }
    if let Some(file) = &arguments.file {
        return show_export(file, session).await;
    }

    let via = match arguments.via {
        Some(master) => Some(resolve_master_id(&master, session).await?),
        None => None,
    };

    let filters = AuditQuery {
        before: arguments.before,
        actor: arguments.actor,
        action: arguments.action,
        via: via.map(|master| master.0),
        since: arguments.since.and_then(TimeBound::at),
        within_ms: arguments.since.and_then(TimeBound::ago_ms),
        refused: arguments.refused,
        ..AuditQuery::default()
    };
    let (entries, next) = fetch_entries(filters, arguments.limit, session).await?;
    session.screen.show_list(&entry_list(&entries), "No audit entries found.")?;
    if let Some(next) = next {
        session.screen.note(&format!("To list older entries, add --before {next}"))?;
    }
    Ok(0)
}

/// Prints the audit entries for requests that `master` has received `since` a time, such as
/// changes to masters, tokens, minion keys and settings. Entries about jobs are left out.
pub(super) async fn show_via(
    master: MasterId,
    since: TimeBound,
    session: &mut Session,
) -> Result<(), CliError> {
    let filters = AuditQuery {
        via: Some(master.0),
        since: since.at(),
        within_ms: since.ago_ms(),
        ..AuditQuery::default()
    };
    let (mut entries, _) = fetch_entries(filters, u64::MAX, session).await?;
    entries.retain(|entry| !entry.action.starts_with("job."));
    Ok(session.screen.show_list(&entry_list(&entries), "No audit entries found.")?)
}

/// Resolves `master`, which is a master's number or name, to its id. Fails if no current member has
/// that name.
async fn resolve_master_id(master: &str, session: &mut Session) -> Result<MasterId, CliError> {
    if let Ok(number) = master.parse() {
        return Ok(MasterId(number));
    }

    let answer = session.client.send(ShowClusterStatus).await?;
    let status: ClusterStatus = session.unwrap_response(answer)?;
    let Some(member) = status.members.iter().find(|member| member.name == master) else {
        let message = format!(
            "master {master:?} not found; if it has been removed, pass its number instead, which \
             `saltern audit --action cluster.members` shows"
        );
        let failure = ApiError::new(ApiErrorCode::NotFound, message);
        return Err(ClientError::Refused { failure }.into());
    };
    Ok(member.id)
}

/// Fetches up to `limit` audit entries that match `query`, newest first. Also returns the value of
/// `before` for the next page, or `None` after the last one.
async fn fetch_entries(
    mut query: AuditQuery,
    limit: u64,
    session: &mut Session,
) -> Result<(Vec<AuditEntry>, Option<u64>), CliError> {
    let mut entries: Vec<AuditEntry> = Vec::new();
    loop {
        let page_size = limit.saturating_sub(entries.len() as u64).min(1000);
        query.limit = Some(cast::saturating(page_size));

        let answer = session.client.send(ListAudit.query(&query)).await?;
        let page: AuditPage = session.unwrap_response(answer)?;
        entries.extend(page.entries);
        query.before = page.next;
        if query.before.is_none() || entries.len() as u64 >= limit {
            return Ok((entries, query.before));
        }
    }
}

/// Verifies the hash chain of the entire audit log, prints the result and returns the exit code.
///
/// The chain must end at the newest entry and hash that the master reported in its first response.
/// Entries that are added during the check are ignored.
async fn verify(session: &mut Session) -> Result<u8, CliError> {
    let mut chain = ChainVerifier::default();
    let mut after = 0;
    let mut read = 0_u64;
    let mut head: Option<AuditHead> = None;

    // Feed the entries into the chain page by page, until it breaks or reaches the head.
    let verdict = loop {
        let query = AuditQuery {
            after: Some(after),
            limit: Some(VERIFY_PAGE_SIZE),
            ..AuditQuery::default()
        };
        let answer = session.client.send(ListAudit.query(&query)).await?;
        let page: AuditPage = session.unwrap_response(answer)?;
        let head = *head.get_or_insert(page.head);

        // Only entries up to the head count. `pushed` is the first error in the chain, if any.
        let covered = page.entries.iter().take_while(|entry| entry.number <= head.last);
        let pushed = covered.clone().try_for_each(|entry| chain.push(entry));
        read += covered.count() as u64;
        if let Err(error) = pushed {
            break Err(error);
        }

        match page.next {
            Some(next) if next < head.last => after = next,
            Some(_) | None => break chain.finish(&head),
        }
    };

    let head = head.unwrap_or_default();
    let intact = verdict.is_ok();
    session.screen.show(&Verdict { intact, read, head })?;

    match verdict {
        Ok(()) => Ok(0),
        Err(error) => {
            session.screen.error(&error.to_string())?;
            Ok(EXIT_BROKEN)
        }
    }
}

/// Verifies the exported audit log in `file`, and prints its entries, newest first. Returns the
/// exit code.
///
/// The hash does not cover the texts in the file, and an edited text cannot be told from the
/// wording of another version. So the printed texts are made from the codes.
async fn show_export(file: &Path, session: &mut Session) -> Result<u8, CliError> {
    let mut exported = read_export(file)?;
    exported.sort_by_key(|entry| entry.number);

    // The chain has no key, so it proves nothing unless its end is also in the cluster's log.
    let last = exported.last().map_or(0, |entry| entry.number);
    let query = AuditQuery { before: Some(last.saturating_add(1)), ..AuditQuery::default() };
    let (in_cluster, _) = fetch_entries(query, 1, session).await?;
    if let Err(error) = verify_export(&exported, in_cluster.first()) {
        session.screen.error(&format!("{}: {error}", file.display()))?;
        return Ok(EXIT_BROKEN);
    }

    let mut entries: Vec<_> = exported.iter().map(AuditEntry::with_texts_from_codes).collect();
    let differing = exported.iter().zip(&entries).find(|(exported, shown)| exported != shown);
    if let Some((entry, _)) = differing {
        session.screen.warn(&format!(
            "the file has texts that do not match their codes, first in entry {}; they were \
             edited, or worded by another version; rely on this output instead of the file",
            entry.number
        ))?;
    }

    entries.dedup();
    entries.reverse();
    session.screen.show(&entry_list(&entries))?;
    Ok(0)
}

/// Reads the entries in `file`. Fails if it cannot be read, or if a line is not an audit entry.
fn read_export(file: &Path) -> Result<Vec<AuditEntry>, CliError> {
    let failure = |cause: String| CliError::Input { path: file.to_owned(), cause };
    let text = std::fs::read_to_string(file).map_err(|error| failure(error.to_string()))?;

    let mut entries = Vec::new();
    for (position, line) in text.lines().enumerate() {
        let entry = Decoder::ANSWER.json(line).map_err(|error| {
            failure(format!("line {} is not an audit entry: {error}", position + 1))
        })?;
        entries.push(entry);
    }
    Ok(entries)
}

/// Checks that the `exported` entries, which are sorted by number, form a chain that ends with the
/// entry `in_cluster`. An entry may be repeated, because masters export it at least once.
fn verify_export(
    exported: &[AuditEntry],
    in_cluster: Option<&AuditEntry>,
) -> Result<(), ExportError> {
    let mut chain = ChainVerifier::default();
    let mut last = None;
    for entry in exported {
        let hash = entry.hash();
        match last.replace((entry.number, hash)) {
            Some((_, previous)) if previous == hash => {}
            Some((number, _)) if number == entry.number => return Err(ExportError::Twice(number)),
            Some(_) | None => chain.push(entry)?,
        }
    }

    let (number, hash) = last.ok_or(ExportError::Empty)?;
    match in_cluster.filter(|entry| entry.number == number) {
        Some(entry) if entry.hash() == hash => Ok(()),
        Some(_) => Err(ExportError::Differs(number)),
        None => Err(ExportError::NotInCluster(number)),
    }
}

/// The reason why an exported audit log fails verification.
#[derive(Debug, PartialEq, thiserror::Error)]
enum ExportError {
    #[error("the file has no audit entries")]
    Empty,
    #[error(transparent)]
    Chain(#[from] ChainError),
    #[error(
        "the file has two different entries with the number {0}; it was edited, or the cluster was \
         restored from a backup after that entry"
    )]
    Twice(u64),
    #[error(
        "the file's last entry ({0}) differs from the cluster's; the file or the cluster's audit \
         log was tampered with, or the cluster was restored from a backup"
    )]
    Differs(u64),
    #[error(
        "the cluster does not have the file's last entry ({0}), so the file cannot be verified; if \
         that entry has expired, append the newer exports to the file"
    )]
    NotInCluster(u64),
}

/// Builds the list of `entries`. No entry is left out, because any of them may be the one that an
/// investigation looks for.
fn entry_list(entries: &[AuditEntry]) -> List {
    let mut table = Table::new(&["NUMBER", "TIME", "ACTOR", "ROLE", "ACTION", "TARGET", "OUTCOME"])
        .with_wide_column("TARGET");
    for AuditEntry { number, time, actor, role, action, target, outcome, .. } in entries {
        let cells = [
            number.to_string(),
            time.to_the_second(),
            actor.clone(),
            role.to_string(),
            action.clone(),
            target.clone(),
            outcome.clone(),
        ];
        table.row_with_verdict(cells, outcome.as_str() != DONE);
    }
    List::page(entries, table)
}

/// The result of verifying the audit log. Store the hash outside the cluster to detect any later
/// change to the verified entries.
#[derive(Serialize, JsonSchema)]
pub(in crate::cli) struct Verdict {
    intact: bool,
    #[serde(rename = "entries")]
    read: u64,
    #[serde(flatten)]
    head: AuditHead,
}

impl Printable for Verdict {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        nested::text(&self.document(), nested::SALT)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["INTACT", "ENTRIES", "FIRST", "LAST", "HASH"]);
        let AuditHead { first, last, hash } = self.head;
        table.row([
            self.intact.to_string(),
            self.read.to_string(),
            first.to_string(),
            last.to_string(),
            hash.to_string(),
        ]);
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_model::access::Role;
    use saltern_model::audit::{AuditHash, AuditOutcome, AuditRecord, AuditTarget};
    use saltern_wire::{LogIndex, LogicalTime};

    /// Returns a valid chain with one entry for each of `minions`.
    fn chain(minions: [&str; 3]) -> [AuditEntry; 3] {
        let mut number = 0;
        let mut previous = AuditHash::default();
        minions.map(|minion| {
            number += 1;
            let record = AuditRecord {
                number,
                revision: LogIndex(number),
                time: LogicalTime::ZERO,
                actor: "ann".into(),
                role: Role::Admin,
                token: None,
                action: "key.delete".into(),
                target: AuditTarget::name(minion).code(),
                outcome: AuditOutcome::Done.code(),
                via: MasterId(1),
                previous,
            };
            previous = record.hash();
            record.into()
        })
    }

    #[test]
    fn an_export_verifies_only_if_its_chain_ends_in_the_cluster() {
        let [first, second, third] = chain(["a", "b", "c"]);
        let [_, forged_second, forged_third] = chain(["a", "x", "c"]);
        let verify = |exported: &[&AuditEntry]| {
            let exported: Vec<AuditEntry> = exported.iter().copied().cloned().collect();
            verify_export(&exported, Some(&third))
        };

        assert_eq!(verify(&[&first, &second, &second, &third]), Ok(()));
        assert_eq!(verify(&[&first, &forged_second, &forged_third]), Err(ExportError::Differs(3)));
        assert_eq!(verify(&[&second, &forged_second, &third]), Err(ExportError::Twice(2)));
        assert_eq!(verify(&[&forged_second, &third]), Err(ChainError::Broken { number: 3 }.into()));
        assert_eq!(verify(&[&first, &third]), Err(ChainError::Gap { after: 1, found: 3 }.into()));
        assert_eq!(verify(&[]), Err(ExportError::Empty));
        assert_eq!(verify_export(&[first], None), Err(ExportError::NotInCluster(1)));
    }
}
