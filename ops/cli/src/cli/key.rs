//! The commands `saltern key list`, `show`, `accept`, `reject` and `delete`, which manage minion
//! keys. The module [`enrolment`] has the commands that get keys accepted automatically.

use super::{CliError, EXIT_NO_MATCH, Session, enrolment};
use crate::output::style::{self, KEY};
use crate::output::table::{ROWS_MAX, Table};
use crate::output::{List, Printable, document, names, nested};
use saltern_api_types::endpoints::{AcceptKeys, Call, DeleteKeys, Endpoint, ListKeys, RejectKeys};
use saltern_api_types::{Answer, ApiErrorCode, KeyChanges, KeyDecision, KeySelection, KeyView};
use saltern_model::key::KeyState;
use saltern_wire::crypto::Fingerprint;
use saltern_wire::target::glob::Glob;
use saltern_wire::text::plural;
use saltern_wire::{LogicalTime, MinionId, Value};
use serde_json::json;

/// The subcommands of `saltern key`.
#[derive(Debug, clap::Subcommand)]
pub enum KeyCommand {
    /// List keys, with those that are not accepted first
    #[command(after_help = "Example:\n  saltern key list --state pending -o json")]
    List {
        /// List only keys in this state
        #[arg(long, value_enum, value_name = "STATE")]
        state: Option<KeyStateFilter>,
    },
    /// Show keys with their fingerprints, to compare with `saltern-minion fingerprint`
    ///
    /// On a stock minion, compare with `salt-call --local key.finger`.
    #[command(after_help = "Example:\n  saltern key show 'web-*'")]
    Show(Selection),
    /// Accept keys, so that their minions can run jobs
    ///
    /// Unlike `reject` and `delete`, this command never asks for confirmation.
    #[command(after_help = "Examples:\n  saltern key accept web-a\n  saltern key accept \
                            --fingerprint 4f1c09aa")]
    Accept {
        #[command(flatten)]
        selection: Selection,
        /// Also accept rejected and denied keys
        #[arg(long)]
        include_decided: bool,
    },
    /// Reject keys, so that their minions cannot connect
    ///
    /// The rejection is remembered. Minions that were accepted before are disconnected.
    ///
    /// With a glob pattern or --all, the command asks for confirmation. Without a terminal, it then
    /// requires --yes. An exact minion id or a fingerprint needs no confirmation.
    #[command(after_help = "Example:\n  saltern key reject 'old-*' --include-decided")]
    Reject {
        #[command(flatten)]
        selection: Selection,
        /// Also reject accepted and denied keys
        #[arg(long)]
        include_decided: bool,
    },
    /// Delete keys
    ///
    /// A minion whose key was deleted can submit it again. The key then has to be accepted again.
    ///
    /// With a glob pattern or --all, the command asks for confirmation. Without a terminal, it then
    /// requires --yes. An exact minion id or a fingerprint needs no confirmation.
    #[command(after_help = "Example:\n  saltern key delete web-a")]
    Delete {
        #[command(flatten)]
        selection: Selection,
    },
    /// Accept the keys of new minions automatically
    #[command(subcommand)]
    Enrolment(enrolment::EnrolmentCommand),
}

impl KeyCommand {
    /// Returns whether the command only reads, and exits by itself.
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::List { .. } | Self::Show(_) | Self::Enrolment(enrolment::EnrolmentCommand::List)
        )
    }
}

/// A key state by which `saltern key list` can filter, named as in the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum KeyStateFilter {
    /// The key is accepted, so the minion can run jobs
    Accepted,
    /// The key was submitted for a minion id that already has a different key
    Denied,
    /// The key is waiting to be accepted or rejected
    #[value(alias = "unaccepted")]
    Pending,
    /// The key was rejected, and the rejection is remembered
    Rejected,
}

impl KeyStateFilter {
    /// Returns whether this filter selects keys in `state`.
    fn matches(self, state: KeyState) -> bool {
        matches!(
            (self, state),
            (Self::Accepted, KeyState::Accepted)
                | (Self::Denied, KeyState::Denied)
                | (Self::Pending, KeyState::Pending)
                | (Self::Rejected, KeyState::Rejected)
        )
    }
}

/// The arguments that select minion keys.
#[derive(Debug, Clone, clap::Args)]
#[group(required = true, multiple = true)]
pub struct Selection {
    /// Select the keys of minions whose id matches this glob
    glob: Option<String>,
    /// Select every key
    #[arg(long, conflicts_with_all = ["glob", "fingerprint"])]
    all: bool,
    /// Select the key with this fingerprint, or with this unique prefix of at least 8 digits. If
    /// you also specify a minion id, only that minion's keys are considered
    #[arg(long, value_name = "HEX")]
    fingerprint: Option<String>,
}

impl Selection {
    /// Converts the arguments to the API's selection of minion keys. Fails if `--fingerprint` is
    /// combined with a glob that is not a single minion id.
    fn select(&self) -> Result<KeySelection, CliError> {
        Ok(match (&self.glob, self.digits()) {
            (Some(id), Some(fingerprint)) => {
                let minion = id.parse::<MinionId>().map_err(|error| {
                    CliError::Usage(format!(
                        "{error}; with --fingerprint, specify a single minion id instead of a \
                         glob"
                    ))
                })?;
                KeySelection::Key { minion, fingerprint }
            }
            (Some(glob), None) => KeySelection::Glob(glob.clone()),
            (None, Some(fingerprint)) => KeySelection::Fingerprint(fingerprint),
            (None, None) => KeySelection::All,
        })
    }

    /// Returns the `--fingerprint` digits as the masters write them, in lower case and without
    /// colons.
    fn digits(&self) -> Option<String> {
        self.fingerprint.as_ref().map(|digits| digits.replace(':', "").to_lowercase())
    }

    /// Returns whether all minion keys are selected, either by `--all` or by a glob of only `*`.
    fn is_everything(&self) -> bool {
        let all = |glob: &String| !glob.is_empty() && glob.bytes().all(|byte| byte == b'*');
        self.fingerprint.is_none() && self.glob.as_ref().is_none_or(all)
    }

    /// Returns whether the selection can match only one minion, because it is a fingerprint or an
    /// exact minion id. The masters refuse a fingerprint that matches several keys.
    fn is_single_minion(&self) -> bool {
        self.fingerprint.is_some()
            || self.glob.as_ref().is_some_and(|glob| glob.parse::<MinionId>().is_ok())
    }

    /// Describes the selection for messages.
    fn description(&self) -> String {
        match (&self.glob, self.digits()) {
            (Some(id), Some(digits)) => format!("fingerprint {digits} of {id}"),
            (Some(glob), None) => format!("key glob {glob:?}"),
            (None, Some(digits)) => format!("fingerprint {digits}"),
            (None, None) => "--all".into(),
        }
    }

    fn matches(&self, key: &KeyView) -> bool {
        self.glob.as_ref().is_none_or(|glob| Glob::new(glob).matches(key.minion.as_str()))
            && self.digits().is_none_or(|digits| key.fingerprint.to_string().starts_with(&digits))
    }
}

/// An operator's decision about minion keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Decision {
    Accept,
    Reject,
    Delete,
}

impl Decision {
    fn call(self, body: &KeyDecision) -> Call<Answer<KeyChanges>> {
        match self {
            Self::Accept => AcceptKeys.body(body),
            Self::Reject => RejectKeys.body(body),
            Self::Delete => DeleteKeys.body(body),
        }
    }

    fn past_participle(self) -> &'static str {
        match self {
            Self::Accept => "accepted",
            Self::Reject => "rejected",
            Self::Delete => "deleted",
        }
    }

    /// Describes the minion keys to which this decision applies, for the message that none matched.
    /// `include_decided` is whether keys that are no longer pending are included.
    fn eligible_keys(self, include_decided: bool) -> &'static str {
        match (self, include_decided) {
            (Self::Accept | Self::Reject, false) => {
                "unaccepted keys; add --include-decided to include keys that were already decided"
            }
            (Self::Accept, true) => "unaccepted, rejected or denied keys",
            (Self::Reject, true) => "unaccepted, accepted or denied keys",
            (Self::Delete, _) => "keys",
        }
    }
}

/// Runs a `saltern key` subcommand and returns the exit code.
///
/// Fails if the selection is invalid, if the operator declines the confirmation, if a request
/// fails, or if the output cannot be written.
pub async fn run(command: KeyCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        KeyCommand::List { state } => {
            let mut keys = fetch_keys(session).await?;
            keys.retain(|key| state.is_none_or(|state| state.matches(key.state)));
            session.screen.show_list(&List::new(&keys, keys_table(&keys)), "No keys found.")?;
            Ok(0)
        }
        KeyCommand::Show(selection) => {
            let mut keys = fetch_keys(session).await?;
            keys.retain(|key| selection.matches(key));
            let any_match = !keys.is_empty();
            session.screen.show(&KeyDetails(keys))?;
            if !any_match {
                session
                    .screen
                    .error(&format!("The {} does not match any keys.", selection.description()))?;
            }
            Ok(if any_match { 0 } else { EXIT_NO_MATCH })
        }
        KeyCommand::Accept { selection, include_decided } => {
            decide(Decision::Accept, &selection, include_decided, session).await
        }
        KeyCommand::Reject { selection, include_decided } => {
            confirm(Decision::Reject, &selection, session)?;
            decide(Decision::Reject, &selection, include_decided, session).await
        }
        KeyCommand::Delete { selection } => {
            confirm(Decision::Delete, &selection, session)?;
            let include_decided = true;
            decide(Decision::Delete, &selection, include_decided, session).await
        }
        KeyCommand::Enrolment(command) => enrolment::run(command, session).await,
    }
}

async fn fetch_keys(session: &mut Session) -> Result<Vec<KeyView>, CliError> {
    let answer = session.client.send(ListKeys).await?;
    session.unwrap_response(answer)
}

/// Prompts the operator to confirm `decision` if it can apply to several minions. Fails if
/// the operator does not confirm.
fn confirm(
    decision: Decision,
    selection: &Selection,
    session: &mut Session,
) -> Result<(), CliError> {
    if selection.is_single_minion() {
        return Ok(());
    }

    let scope = match &selection.glob {
        Some(glob) if !selection.is_everything() => format!("every minion that matches {glob:?}"),
        Some(_) | None => "every minion".to_owned(),
    };
    session.confirm(&format!(
        "The selection covers {scope}. The matching keys will be {}.",
        decision.past_participle()
    ))
}

/// Sends `decision` for the selected minion keys to the masters and prints the changes. With
/// `include_decided`, accepting or rejecting also applies to keys that are no longer pending.
///
/// Returns the exit code, which is `EXIT_NO_MATCH` if no key changed, unless all keys were
/// selected.
async fn decide(
    decision: Decision,
    selection: &Selection,
    include_decided: bool,
    session: &mut Session,
) -> Result<u8, CliError> {
    // Deleting always applies to keys in every state. The API's flag is only for accept and reject.
    let include = include_decided && decision != Decision::Delete;
    let body = KeyDecision { select: selection.select()?, include_decided: include };
    let answer = match session.client.send(decision.call(&body)).await.map_err(CliError::from) {
        Err(error) if error.api_error_code() == Some(ApiErrorCode::NotFound) => {
            session.screen.error(&error.to_string())?;
            return Ok(EXIT_NO_MATCH);
        }
        outcome => outcome?,
    };

    let changes: KeyChanges = session.unwrap_response(answer)?;
    for minion in &changes.contested {
        session.screen.warn(&format!(
            "skipped {minion} because it has several keys; compare them with `saltern key show \
             {minion}`, then select one with --fingerprint"
        ))?;
    }

    let changed = !changes.changed.is_empty();
    session.screen.show(&KeyChangesPage { decision, keys: changes.changed })?;
    if changed {
        return Ok(0);
    }

    let eligible = decision.eligible_keys(include_decided);
    session
        .screen
        .note(&format!("The {} does not match any {eligible}.", selection.description()))?;

    // Selecting all keys succeeds even if there are none. A specific selection that matches nothing
    // is a mistake.
    Ok(if selection.is_everything() { 0 } else { EXIT_NO_MATCH })
}

/// The order of the states in a list. A denied key is rare and suspicious, so it must not be hidden
/// behind the pending keys of a whole fleet.
const STATE_ORDER: [KeyState; 4] =
    [KeyState::Denied, KeyState::Pending, KeyState::Rejected, KeyState::Accepted];

/// Builds the table of `keys`, which ends with the number of keys in each state.
fn keys_table(keys: &[KeyView]) -> Table {
    let mut table = Table::new(&["MINION", "STATE", "FINGERPRINT", "SUBMITTED", "DECIDED", "BY"]);
    let mut counts = Vec::new();
    for state in STATE_ORDER {
        let in_state: Vec<&KeyView> = keys.iter().filter(|key| key.state == state).collect();
        for key in &in_state {
            table.row([
                key.minion.to_string(),
                describe_state(key),
                short_fingerprint(key.fingerprint),
                key.submitted.to_the_second(),
                key.decided.map(LogicalTime::to_the_second).unwrap_or_default(),
                key.decided_by.clone().unwrap_or_default(),
            ]);
        }
        if !in_state.is_empty() {
            counts.push(format!("{} {}", in_state.len(), state_word(state)));
        }
    }

    if !counts.is_empty() {
        table.note(format!("{}: {}", plural(keys.len(), "key"), counts.join(", ")));
    }
    table
}

/// Returns the first 16 digits of `fingerprint`, which are enough to select a key.
fn short_fingerprint(fingerprint: Fingerprint) -> String {
    fingerprint.to_string().chars().take(16).collect()
}

/// Returns the state of `key`, followed by the kind of its minion unless that is a native one.
fn describe_state(key: &KeyView) -> String {
    let state = state_word(key.state);
    if key.kind.is_native() { state.into() } else { format!("{state}, {}", key.kind) }
}

fn state_word(state: KeyState) -> &'static str {
    match state {
        KeyState::Accepted => "accepted",
        KeyState::Denied => "denied",
        KeyState::Pending => "pending",
        KeyState::Rejected => "rejected",
    }
}

/// Minion keys with all of their details, for printing.
struct KeyDetails(Vec<KeyView>);

impl Printable for KeyDetails {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn text(&self) -> String {
        let entry = |key: &KeyView| {
            let mut details = document(key);
            if let Value::Object(map) = &mut details {
                map.shift_remove("minion");
                map.insert("fingerprint".into(), key.fingerprint_text().into());
                // The JSON form has times in microseconds. Show readable dates instead.
                map.insert("submitted".into(), key.submitted.to_the_second().into());
                if let Some(decided) = key.decided {
                    map.insert("decided".into(), decided.to_the_second().into());
                }
            }
            nested::entry(key.minion.as_str(), &details, nested::ORDERED)
        };
        self.0.iter().map(entry).collect()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "STATE", "FINGERPRINT"]);
        for key in &self.0 {
            table.row([key.minion.to_string(), describe_state(key), key.fingerprint_text()]);
        }
        table
    }
}

/// The minion keys that were accepted, rejected or deleted, for printing.
struct KeyChangesPage {
    decision: Decision,
    keys: Vec<KeyView>,
}

impl Printable for KeyChangesPage {
    fn document(&self) -> Value {
        json!({ "changed": document(&self.keys) })
    }

    fn lines(&self) -> Vec<Value> {
        self.keys.iter().map(document).collect()
    }

    fn text(&self) -> String {
        let done = self.decision.past_participle();
        let line = |key: &KeyView| {
            format!("Key for minion {} {done}.\n", style::paint(KEY, key.minion.as_str()))
        };
        self.keys.iter().map(line).collect()
    }

    fn short_text(&self) -> Option<String> {
        if self.keys.len() <= ROWS_MAX {
            return None;
        }
        let minions: Vec<MinionId> = self.keys.iter().map(|key| key.minion.clone()).collect();
        let done = self.decision.past_participle();
        Some(format!("Keys for {} minions {done}: {}\n", minions.len(), names::abridge(&minions)))
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "DECISION", "FINGERPRINT"]);
        for key in &self.keys {
            table.row([
                key.minion.to_string(),
                self.decision.past_participle().into(),
                key.fingerprint_text(),
            ]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(minion: &str, state: KeyState) -> KeyView {
        KeyView {
            minion: MinionId::new(minion).expect("an id"),
            state,
            fingerprint: Fingerprint([0xab; 32]),
            ordinal: None,
            submitted: LogicalTime::from_unix_micros(1_795_392_390_290_128),
            source: None,
            decided: None,
            decided_by: None,
            kind: Default::default(),
            parked: None,
        }
    }

    #[test]
    fn a_short_key_list_has_the_undecided_keys_first_and_counts_all() {
        let mut keys = vec![key("db", KeyState::Accepted)];
        keys.extend((0..800).map(|number| key(&format!("web-{number}"), KeyState::Pending)));
        keys.push(key("zone", KeyState::Denied));

        let text = List::new(&keys, keys_table(&keys)).short_text().expect("shortened");

        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), ROWS_MAX + 3);
        assert!(lines[1].starts_with("zone ") && lines[2].starts_with("web-0 "), "{text}");
        assert_eq!(lines.last(), Some(&"802 keys: 1 denied, 800 pending, 1 accepted"));
    }

    #[test]
    fn all_and_a_glob_of_only_stars_select_every_key() {
        let selection = |glob: Option<&str>, all| Selection {
            glob: glob.map(Into::into),
            all,
            fingerprint: None,
        };
        assert!(selection(None, true).is_everything());
        assert!(selection(Some("*"), false).is_everything());
        assert!(selection(Some("**"), false).is_everything());
        assert!(!selection(Some("web-*"), false).is_everything());

        let one = Selection { glob: None, all: false, fingerprint: Some("ABABABAB".into()) };
        assert!(!one.is_everything() && one.matches(&key("x", KeyState::Pending)));
    }
}
