//! Validates stored rows. A row is valid if its key has the right format, this build can decode its
//! value, and the key matches the value.

use super::access::{self, ApiTokenRow};
use super::enrolment::{self, EnrolmentRow};
use super::environment::EnvironmentRow;
use super::facts::FactsRow;
use super::job::{self, JobEndRow, JobRow};
use super::key::KeyRow;
use super::master::{JoinTokenRow, MasterRow};
use super::mine::MineRow;
use super::minion::MinionRow;
use super::request::RequestRow;
use super::returns::{AssemblyRow, ReturnRow};
use super::timeline::TimerKind;
use super::{SHARD, audit, bad_key, bad_row, decode_value, key, meta, subject};
use crate::error::StoreError;
use crate::kv::Table;
use saltern_model::audit::AuditRecord;
use saltern_wire::codec::Encoded;

/// The length of a jid in a row key, in bytes.
const JID: usize = 16;
/// The length of a minion's ordinal (its numeric id) in a row key, in bytes.
const ORDINAL: usize = 4;
/// The length of a return's part number in a row key, in bytes.
const PART: usize = 2;
/// The length of a digest in a row key, in bytes.
const DIGEST: usize = 32;

/// Checks that a row of the replicated state has a well-formed key and a decodable value.
///
/// Fails with `BadRow` if it has not, and with `Newer` if a newer build wrote the row.
pub(crate) fn check(table: Table, row_key: &[u8], row: &[u8]) -> Result<(), StoreError> {
    let checked = check_by_table(table, row_key, row);
    if let Err(StoreError::BadRow(bad)) = &checked
        && bad.row.subject.is_empty()
    {
        return Err(bad_row(table, row_key, &bad.cause));
    }
    checked
}

/// Checks a row like [`check`], but may leave its key out of the error.
fn check_by_table(table: Table, row_key: &[u8], row: &[u8]) -> Result<(), StoreError> {
    if !row_key.starts_with(&SHARD) {
        return Err(bad_key(table));
    }

    // The subject is the key without its fixed prefix `SHARD`. `JID`, `ORDINAL` (a minion's
    // number), `DIGEST` and `PART` are the lengths of its fields in bytes. Some tables hold several
    // kinds of rows, which are distinguished by their subjects.
    let key_subject = subject(row_key);
    match table {
        Table::Meta => meta::check(key_subject, row),
        Table::Keys => decode_value::<KeyRow>(table, row)
            .and_then(|record| check_key_matches(table, row_key, &record.key())),
        Table::Denied => decode_value::<KeyRow>(table, row)
            .and_then(|record| check_key_matches(table, row_key, &record.denied_key())),
        Table::Minions => check_row::<MinionRow>(table, key_subject, ORDINAL, row),
        Table::Facts if super::minion_events::is_subject(key_subject) => {
            decode_value::<super::minion_events::SenderRow>(table, row).map(drop)
        }
        Table::Facts if super::scheduled_runs::is_subject(key_subject) => {
            decode_value::<super::scheduled_runs::ReporterRow>(table, row).map(drop)
        }
        Table::Facts if super::template_answers::is_subject(key_subject) => {
            decode_value::<super::template_answers::AnswersRow>(table, row).map(drop)
        }
        Table::Facts if super::last_good::is_subject(key_subject) => {
            decode_value::<super::last_good::LastGoodRow>(table, row).map(drop)
        }
        Table::Facts if super::gateway::is_subject(key_subject) => {
            decode_value::<super::gateway::ClaimsRow>(table, row).map(drop)
        }
        Table::Facts if super::packages::is_subject(key_subject) => {
            super::packages::check(key_subject, row)
        }
        Table::Facts if super::health::is_subject(key_subject) => {
            super::health::check(key_subject, row)
        }
        Table::Facts => check_row::<FactsRow>(table, key_subject, ORDINAL, row),
        Table::Jobs => {
            let jid = job::jid_of(table, row_key)?;
            let record = decode_value::<JobRow>(table, row)?;
            let job = job::decode_job(jid, &record.job)?;
            check_key_matches(table, row_key, &key(&[&job.jid.to_bytes()]))
        }
        Table::OpenJobs => {
            job::jid_of(table, row_key).and_then(|_| job::parse_status(row_key, row).map(drop))
        }
        Table::JobEnds => check_row::<JobEndRow>(table, key_subject, JID, row),
        Table::Progress => check_key_length(table, key_subject, JID + ORDINAL)
            .and_then(|()| job::parse_progress(row_key, row).map(drop)),
        Table::Returns => check_row::<ReturnRow>(table, key_subject, JID + ORDINAL, row),
        // A key without a part number belongs to the row that lists a return's received parts.
        Table::Parts if key_subject.len() == JID + ORDINAL => {
            decode_value::<AssemblyRow>(table, row).map(drop)
        }
        // A part holds raw bytes from the minion. Its digest is checked when the parts are joined.
        Table::Parts => check_key_length(table, key_subject, JID + ORDINAL + PART),
        Table::Conflicts | Table::Orphans => {
            check_row::<ReturnRow>(table, key_subject, JID + ORDINAL + DIGEST + PART, row)
        }
        Table::Mine => match key_subject.get(ORDINAL..).map(std::str::from_utf8) {
            Some(Ok(_)) => decode_value::<MineRow>(table, row).map(drop),
            Some(Err(_)) | None => Err(bad_key(table)),
        },
        Table::Pillar if super::freeze::is_subject(key_subject) => {
            decode_value::<super::freeze::FreezeRow>(table, row).map(drop)
        }
        Table::Pillar if super::saved_command::is_subject(key_subject) => {
            decode_value::<saltern_model::saved_command::SavedJob>(table, row).map(drop)
        }
        Table::Pillar => super::pillar::check(key_subject, row),
        // A master's row key is its 8-byte id.
        Table::Masters => check_row::<MasterRow>(table, key_subject, 8, row),
        Table::Tokens if enrolment::is_subject(key_subject) => {
            decode_value::<EnrolmentRow>(table, row).map(drop)
        }
        Table::Tokens if access::is_subject(key_subject) => {
            decode_value::<ApiTokenRow>(table, row).map(drop)
        }
        Table::Tokens if super::login::is_subject(key_subject) => {
            decode_value::<super::login::StoredLogin>(table, row).map(drop)
        }
        Table::Tokens => check_row::<JoinTokenRow>(table, key_subject, DIGEST, row),
        // Audit entries share this table with the stored responses.
        Table::Requests if key_subject.len() == audit::SUBJECT_BYTES => {
            decode_value::<AuditRecord>(table, row).map(drop)
        }

        // A stored response's row key is its 16-byte request id.
        Table::Requests => check_row::<RequestRow>(table, key_subject, 16, row),
        // A timer's key has a known kind, 8 bytes of time and a subject. Its value is empty.
        Table::Timeline => match key_subject.first() {
            Some(code)
                if key_subject.len() >= 9
                    && TimerKind::ALL.iter().any(|kind| kind.code() == *code) =>
            {
                check_empty_value(table, row)
            }
            Some(_) | None => Err(bad_key(table)),
        },
        Table::Automations => super::automation::check(key_subject, row),
        Table::Environments => {
            check_key_matches(table, row_key, &decode_value::<EnvironmentRow>(table, row)?.key())
        }
        Table::Events => super::event::log_index_of(row_key)
            .and_then(|_| super::event::parse(row_key, row).map(drop)),
        Table::Webhooks => super::webhook::check(key_subject, row),
        Table::Accounts => super::account::check(row_key, row),
        Table::Log | Table::LogMeta => Err(StoreError::corrupt(
            "the cluster state",
            "it contains a table that belongs to the Raft log",
        )),
        Table::StatisticsFine
        | Table::StatisticsCoarse
        | Table::StatisticsHosts
        | Table::StatisticsSchemas
        | Table::StatisticsFeed
        | Table::StatisticsMeta => Err(StoreError::corrupt(
            "the cluster state",
            "it contains a table that belongs to the statistics",
        )),
    }
}

/// Checks that `key_subject`, a row key without its shard prefix, is `len` bytes long and that
/// `row` decodes as `T`.
fn check_row<T: Encoded>(
    table: Table,
    key_subject: &[u8],
    len: usize,
    row: &[u8],
) -> Result<(), StoreError> {
    check_key_length(table, key_subject, len)?;
    decode_value::<T>(table, row).map(drop)
}

fn check_key_length(table: Table, key_subject: &[u8], len: usize) -> Result<(), StoreError> {
    if key_subject.len() == len { Ok(()) } else { Err(bad_key(table)) }
}

fn check_empty_value(table: Table, row: &[u8]) -> Result<(), StoreError> {
    let bytes = row.len();
    let not_empty = || bad_row(table, &[], format!("it should be empty, but has {bytes} bytes"));
    if row.is_empty() { Ok(()) } else { Err(not_empty()) }
}

/// Checks that a row's stored key equals the key derived from its value.
fn check_key_matches(table: Table, stored: &[u8], derived: &[u8]) -> Result<(), StoreError> {
    if stored == derived { Ok(()) } else { Err(bad_key(table)) }
}
