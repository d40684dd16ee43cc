//! `salt-key`: manages the cluster's minion keys with Salt's flags. A change applies to all
//! masters.
//!
//! Before it accepts, rejects or deletes keys, the command lists them and asks for confirmation, as
//! Salt does. If standard input is not a terminal, it requires `--yes`. Salt would treat the end of
//! its input as a yes.

use super::auth::{AuthOptions, Authentication};
use super::form::Outputter;
use super::{CommonOptions, SaltOutput, UnsupportedFlag, key_pair};
use crate::cli::{CliError, EXIT_NO_MATCH, EXIT_USAGE, Session};
use crate::output::style::{self, BAD, DENIED, KEY, REJECTED, TEXT};
use anstyle::Style;
use saltern_api_types::endpoints::{AcceptKeys, Call, DeleteKeys, Endpoint, ListKeys, RejectKeys};
use saltern_api_types::{Answer, ApiErrorCode, KeyChanges, KeyDecision, KeySelection, KeyView};
use saltern_model::key::KeyState;
use saltern_wire::target::glob::Glob;
use saltern_wire::text::plural;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::path::PathBuf;

/// The flags of `salt-key` that Saltern does not support.
pub const REFUSED: &[UnsupportedFlag] = &[
    UnsupportedFlag {
        flags: &["--gen-signature", "--auto-create", "--priv", "--signature-path", "--pub"],
        instead: "the masters do not sign their public key; pin it with `master_finger`",
    },
    UnsupportedFlag {
        flags: &["--preserve-minions", "--rotate-aes-key"],
        instead: "a minion is disconnected as soon as its key is deleted or rejected; remove the \
                  option",
    },
    UnsupportedFlag {
        flags: &["-u", "--user"],
        instead: "you are identified by your Unix user or by an API token; remove the option",
    },
    UnsupportedFlag {
        flags: &["--finger-hash", "--hash-type"],
        instead: "fingerprints always use SHA-256; remove the option",
    },
];

/// The arguments of `salt-key`.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt-key",
    version,
    about = "Salt-compatible command that lists, accepts, rejects and deletes minion keys",
    after_help = "Example:\n  salt-key -a 'web-*' -y"
)]
pub struct Arguments {
    /// List the keys in this category
    #[arg(short, long, value_name = "ARG", group = "verb", help_heading = "Actions")]
    list: Option<KeyCategory>,
    /// List all keys (the default)
    #[arg(short = 'L', long, group = "verb", help_heading = "Actions")]
    list_all: bool,
    /// Accept keys that match this glob
    #[arg(short, long, value_name = "ACCEPT", group = "verb", help_heading = "Actions")]
    accept: Option<String>,
    /// Accept all pending keys
    #[arg(short = 'A', long, group = "verb", help_heading = "Actions")]
    accept_all: bool,
    /// Reject keys that match this glob
    #[arg(short, long, value_name = "REJECT", group = "verb", help_heading = "Actions")]
    reject: Option<String>,
    /// Reject all pending keys
    #[arg(short = 'R', long, group = "verb", help_heading = "Actions")]
    reject_all: bool,
    /// Delete keys that match this glob
    #[arg(short, long, value_name = "DELETE", group = "verb", help_heading = "Actions")]
    delete: Option<String>,
    /// Delete all keys
    #[arg(short = 'D', long, group = "verb", help_heading = "Actions")]
    delete_all: bool,
    /// Print the fingerprints of keys that match this glob
    #[arg(short, long, value_name = "FINGER", group = "verb", help_heading = "Actions")]
    finger: Option<String>,
    /// Print all fingerprints
    #[arg(short = 'F', long, group = "verb", help_heading = "Actions")]
    finger_all: bool,
    /// Print the public keys that match this glob
    #[arg(short, long, value_name = "PRINT", group = "verb", help_heading = "Actions")]
    print: Option<String>,
    /// Print all public keys
    #[arg(short = 'P', long, group = "verb", help_heading = "Actions")]
    print_all: bool,
    /// Write an RSA key pair for a stock minion to NAME.pem and NAME.pub
    #[arg(long, value_name = "NAME", group = "verb", help_heading = "Actions")]
    gen_keys: Option<String>,
    /// The directory for the files of --gen-keys
    #[arg(long, value_name = "DIR", default_value = ".", help_heading = "Actions")]
    gen_keys_dir: PathBuf,
    /// The size of the key of --gen-keys, from 2048 to 4096 bits
    #[arg(long, value_name = "BITS", default_value_t = 2048, help_heading = "Actions")]
    keysize: u32,
    /// Also include keys that are already accepted or rejected
    #[arg(long, help_heading = "Actions")]
    include_all: bool,
    /// Also reject accepted keys
    #[arg(long, help_heading = "Actions")]
    include_accepted: bool,
    /// Also accept rejected keys
    #[arg(long, help_heading = "Actions")]
    include_rejected: bool,
    /// Also include denied keys
    #[arg(long, help_heading = "Actions")]
    include_denied: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Print only errors
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    auth: AuthOptions,
    #[command(flatten)]
    common: CommonOptions,
}

impl AsRef<CommonOptions> for Arguments {
    fn as_ref(&self) -> &CommonOptions {
        &self.common
    }
}

impl Arguments {
    /// Returns the way in which the command authenticates.
    pub(super) fn authentication(&self) -> Authentication {
        Authentication { options: self.auth.clone(), is_async: false, names_user: true }
    }
}

/// The category of keys that `--list` shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum KeyCategory {
    /// Accepted keys
    #[value(name = "acc", alias = "accepted")]
    Accepted,
    /// Keys that are waiting to be accepted
    #[value(name = "pre", alias = "un", alias = "unaccepted")]
    Pending,
    /// Keys presented for an id that already has another key
    #[value(name = "den", alias = "denied")]
    Denied,
    /// Rejected keys
    #[value(name = "rej", alias = "rejected")]
    Rejected,
    /// All keys
    All,
}

/// One section of `salt-key`'s listing, such as "Accepted Keys:", with the minion keys in that
/// state.
struct Section {
    listing: KeyCategory,
    state: KeyState,
    heading: &'static str,
    /// The section's field name in JSON and other structured output, such as `minions_pre`.
    name: &'static str,
    style: Style,
}

/// The sections of the key list, in Salt's order.
const SECTIONS: [Section; 4] = [
    section(KeyCategory::Accepted, KeyState::Accepted, "Accepted Keys:", "minions", TEXT),
    section(KeyCategory::Denied, KeyState::Denied, "Denied Keys:", "minions_denied", DENIED),
    section(KeyCategory::Pending, KeyState::Pending, "Unaccepted Keys:", "minions_pre", BAD),
    section(
        KeyCategory::Rejected,
        KeyState::Rejected,
        "Rejected Keys:",
        "minions_rejected",
        REJECTED,
    ),
];

const fn section(
    listing: KeyCategory,
    state: KeyState,
    heading: &'static str,
    name: &'static str,
    style: Style,
) -> Section {
    Section { listing, state, heading, name, style }
}

/// The change that `salt-key` makes to the selected keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyAction {
    Accept,
    Reject,
    Delete,
}

impl KeyAction {
    /// Returns the call that performs this action.
    fn call(self, body: &KeyDecision) -> Call<Answer<KeyChanges>> {
        match self {
            Self::Accept => AcceptKeys.body(body),
            Self::Reject => RejectKeys.body(body),
            Self::Delete => DeleteKeys.body(body),
        }
    }

    fn past_tense(self) -> &'static str {
        match self {
            Self::Accept => "accepted",
            Self::Reject => "rejected",
            Self::Delete => "deleted",
        }
    }
}

/// Runs `salt-key`, which lists, prints, generates, accepts, rejects or deletes keys.
///
/// Returns the exit code: `EXIT_NO_MATCH` if a glob matches no key, 1 if some key could not be
/// changed, and otherwise 0.
///
/// Fails if a request fails, the operator declines, or output cannot be written.
pub async fn run(arguments: Arguments, session: &mut Session) -> Result<u8, CliError> {
    if let Some(problem) = key_pair::size_problem(arguments.keysize) {
        session.screen.note(&format!("salt-key: error: {problem}"))?;
        return Ok(EXIT_USAGE);
    }
    if let Some(name) = &arguments.gen_keys {
        let fingerprint =
            key_pair::write(&arguments.gen_keys_dir, name, arguments.keysize, session).await?;
        if !arguments.quiet {
            let text = arguments.common.form().value(&json!({"return": fingerprint}));
            session.screen.write_data(&text)?;
        }
        return Ok(0);
    }
    if arguments.print.is_some() || arguments.print_all {
        return print_keys(&arguments, session).await;
    }

    let action = if arguments.accept.is_some() || arguments.accept_all {
        Some(KeyAction::Accept)
    } else if arguments.reject.is_some() || arguments.reject_all {
        Some(KeyAction::Reject)
    } else if arguments.delete.is_some() || arguments.delete_all {
        Some(KeyAction::Delete)
    } else {
        None
    };

    // A change must not miss a key that this master has not heard of yet.
    if action.is_some() {
        session.client.set_consistent(true);
    }

    let keys: Vec<KeyView> = {
        let response = session.client.send(ListKeys).await?;
        session.unwrap_response(response)?
    };
    match action {
        Some(action) => change_keys(action, &arguments, &keys, session).await,
        None => list_keys(&arguments, &keys, session),
    }
}

/// Prints the keys by section, for `-l` and `-L`, or with their fingerprints, for `-f` and `-F`.
///
/// Returns the exit code `EXIT_NO_MATCH` if the glob of `-f` matches no key, and otherwise 0.
fn list_keys(
    arguments: &Arguments,
    keys: &[KeyView],
    session: &mut Session,
) -> Result<u8, CliError> {
    let with_fingerprints = arguments.finger_all || arguments.finger.is_some();
    let glob = arguments.finger.as_ref().map(|glob| Glob::new(glob));
    let matches_glob =
        |key: &&KeyView| glob.as_ref().is_none_or(|glob| glob.matches(key.minion.as_str()));
    let only = arguments.list.filter(|listing| *listing != KeyCategory::All);
    let sections =
        SECTIONS.iter().filter(|section| only.is_none_or(|only| only == section.listing));

    // Build both the nested text and the structured document. `--out` selects one below.
    let mut text = String::new();
    let mut document = Map::new();
    let mut any_key_matched = false;
    for section in sections {
        let section_keys: Vec<&KeyView> =
            keys.iter().filter(|key| key.state == section.state).filter(matches_glob).collect();
        any_key_matched |= !section_keys.is_empty();

        // Salt prints the headings of empty sections in key lists, but not in fingerprint lists.
        if !with_fingerprints || !section_keys.is_empty() {
            text += &format!("{}\n", style::paint(section.style, section.heading));
        }

        for key in &section_keys {
            let suffix = if with_fingerprints {
                format!(":  {}", key.fingerprint.with_colons())
            } else {
                String::new()
            };
            let line = format!("{}{suffix}", key.minion);
            text += &format!("{}\n", style::paint(section.style, &line));
        }

        let section_value: Value = if with_fingerprints {
            section_keys
                .iter()
                .map(|key| (key.minion.to_string(), Value::from(key.fingerprint.with_colons())))
                .collect::<Map>()
                .into()
        } else {
            section_keys.iter().map(|key| Value::from(key.minion.as_str())).collect()
        };

        document.insert(section.name.into(), section_value);
    }

    if glob.is_some() && !any_key_matched {
        session
            .screen
            .error(&no_match_message(arguments.finger.as_deref().unwrap_or_default(), "keys"))?;
        arguments.common.print_if_json(&json!({}), session)?;
        return Ok(EXIT_NO_MATCH);
    }

    if !arguments.quiet {
        let form = arguments.common.form();
        let text =
            if form.outputter == Outputter::Nested { text } else { form.value(&document.into()) };
        session.screen.write_data(&text)?;
    }

    Ok(0)
}

/// Prints the public keys by section, for `-p` and `-P`. As in Salt, the exit code is 0 even if the
/// glob matches no key.
async fn print_keys(arguments: &Arguments, session: &mut Session) -> Result<u8, CliError> {
    let glob = arguments.print.as_deref().unwrap_or("*");
    let document = key_pair::call("key.print", "match", glob.into(), session).await?;

    let mut text = String::new();
    for section in &SECTIONS {
        let Some(keys) = document[section.name].as_object() else { continue };
        text += &format!("{}\n", style::paint(section.style, section.heading));

        for (id, value) in keys {
            let of_id = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
            for pem in of_id.iter().filter_map(Value::as_str) {
                for line in format!("{id}:  {pem}").split('\n') {
                    text += &format!("{}\n", style::paint(section.style, line));
                }
            }
        }
    }

    if !arguments.quiet {
        let form = arguments.common.form();
        let text = if form.outputter == Outputter::Nested { text } else { form.value(&document) };
        session.screen.write_data(&text)?;
    }
    Ok(0)
}

/// Returns Salt's message for a glob that matches no minion key. `description` names the kind of
/// keys that were searched, such as "unaccepted keys".
fn no_match_message(glob: &str, description: &str) -> String {
    format!("The key glob '{glob}' does not match any {description}.")
}

/// Accepts, rejects or deletes the `keys` that the arguments select, after confirmation.
///
/// Returns the exit code: `EXIT_NO_MATCH` if a glob other than `*` selects no key, 1 if some key
/// could not be changed, and otherwise 0. A glob that selects no key also gives 0 when deleting,
/// and when accepting if it matches a key that is already accepted.
async fn change_keys(
    action: KeyAction,
    arguments: &Arguments,
    keys: &[KeyView],
    session: &mut Session,
) -> Result<u8, CliError> {
    let pattern = match action {
        KeyAction::Accept => &arguments.accept,
        KeyAction::Reject => &arguments.reject,
        KeyAction::Delete => &arguments.delete,
    };
    let pattern = pattern.as_deref().unwrap_or("*");
    let glob = Glob::new(pattern);

    // Accepting and rejecting apply only to pending keys, unless an `--include` flag adds more.
    let includes = |state: KeyState| match (action, state) {
        (KeyAction::Delete, _) | (_, KeyState::Pending) => true,
        (KeyAction::Accept, KeyState::Accepted) | (KeyAction::Reject, KeyState::Rejected) => false,
        (_, KeyState::Accepted) => arguments.include_all || arguments.include_accepted,
        (_, KeyState::Rejected) => arguments.include_all || arguments.include_rejected,
        // A denied key may belong to an impostor, so `--include-all` does not cover it.
        (_, KeyState::Denied) => arguments.include_denied,
    };

    let selected: Vec<&KeyView> = keys
        .iter()
        .filter(|key| glob.matches(key.minion.as_str()) && includes(key.state))
        .collect();

    if selected.is_empty() {
        let description = if action == KeyAction::Delete {
            "accepted, unaccepted or rejected keys"
        } else {
            "unaccepted keys"
        };
        arguments.common.print_message(&no_match_message(pattern, description), session)?;
        arguments.common.print_if_json(&json!({ action.past_tense(): [] }), session)?;

        // The command has not failed if the keys are already in the requested state.
        let is_accepted =
            |key: &KeyView| key.state == KeyState::Accepted && glob.matches(key.minion.as_str());
        let is_achieved = match action {
            KeyAction::Accept => keys.iter().any(is_accepted),
            KeyAction::Reject => false,
            KeyAction::Delete => true,
        };
        return Ok(if is_achieved || pattern == "*" { 0 } else { EXIT_NO_MATCH });
    }

    // Show the selected keys and have the operator confirm them.
    if !arguments.quiet {
        arguments.common.print_message(confirmation_text(action, &selected).trim_end(), session)?;
    }
    if !arguments.yes {
        session.confirm(&format!(
            "{} will be {}.",
            plural(selected.len(), "key"),
            action.past_tense()
        ))?;
    }

    // Change the keys. A key that is ambiguous or has changed meanwhile is reported and skipped.
    let mut code = 0;
    let mut decided = Vec::new();
    for key in selected {
        if action == KeyAction::Accept
            && keys.iter().filter(|other| other.minion == key.minion).count() > 1
        {
            let id = &key.minion;
            session.screen.error(&format!(
                "{id} has several keys, and one may belong to an impostor; compare `saltern key \
                 show {id}` with `saltern-minion fingerprint` on the minion, then run `saltern \
                 key accept --fingerprint HEX`"
            ))?;
            code = 1;
            continue;
        }

        // Select each key by id and fingerprint, so that only the keys that were shown are changed,
        // even if other minions enrol in the meantime.
        let select = KeySelection::Key {
            minion: key.minion.clone(),
            fingerprint: key.fingerprint.to_string(),
        };
        let body = KeyDecision {
            select,
            include_decided: action != KeyAction::Delete && key.state != KeyState::Pending,
        };

        match session.client.send(action.call(&body)).await.map_err(CliError::from) {
            Ok(response) => {
                let changes: KeyChanges = session.unwrap_response(response)?;
                if !arguments.quiet {
                    for key in &changes.changed {
                        let minion = style::paint(KEY, key.minion.as_str());
                        let message = format!("Key for minion {minion} {}.", action.past_tense());
                        arguments.common.print_message(&message, session)?;
                    }
                }

                // Only a key that was displaced since the listing has become denied.
                let is_denied = |key: &KeyView| key.state == KeyState::Denied;
                if !is_denied(key) && changes.changed.iter().any(is_denied) {
                    let id = &key.minion;
                    session.screen.error(&format!(
                        "another key was accepted for {id} in the meantime, and remains; check it \
                         with `saltern key show {id}`"
                    ))?;
                    code = 1;
                }
                decided.extend(changes.changed.into_iter().map(|key| key.minion));
            }
            Err(error)
                if matches!(
                    error.api_error_code(),
                    Some(ApiErrorCode::NotFound | ApiErrorCode::Conflict)
                ) =>
            {
                session.screen.error(&error.to_string())?;
                code = 1;
            }
            Err(error) => return Err(error),
        }
    }

    arguments.common.print_if_json(&json!({ action.past_tense(): decided }), session)?;
    Ok(code)
}

/// Returns the text that lists, by section, the keys that are about to be changed.
fn confirmation_text(action: KeyAction, selected: &[&KeyView]) -> String {
    let mut text = format!("The following keys are going to be {}:\n", action.past_tense());
    for section in &SECTIONS {
        let section_keys: Vec<&&KeyView> =
            selected.iter().filter(|key| key.state == section.state).collect();
        if !section_keys.is_empty() {
            text += &format!("{}\n", style::paint(section.style, section.heading));
            for key in section_keys {
                text += &format!("{}\n", style::paint(section.style, key.minion.as_str()));
            }
        }
    }
    text
}
