//! `salt-key`: Salt's flags over the keys of the cluster. A decision made here holds on every
//! master.
//!
//! A decision first says which keys it is about and asks, as Salt's does; if stdin is not a
//! terminal it is refused without `--yes`, where Salt would read the end of its input as a yes.

use super::form::Outputter;
use super::{Common, UnsupportedFlag};
use crate::cli::{CliError, EXIT_NO_MATCH, Session};
use crate::output::style::{self, BAD, DENIED, KEY, REJECTED, TEXT};
use anstyle::Style;
use saltern_wire::api::{ApiErrorCode, KeyChanges, KeyDecision, KeySelection, KeyView};
use saltern_wire::key::KeyState;
use saltern_wire::target::glob::Glob;
use saltern_wire::{Map, Value};
use serde_json::json;

/// Salt's flags that mean nothing here.
pub const REFUSED: &[UnsupportedFlag] = &[
    UnsupportedFlag {
        flags: &["-p", "--print", "-P", "--print-all"],
        instead: "a fingerprint says as much as the key: -f and -F",
    },
    UnsupportedFlag {
        flags: &[
            "--gen-keys",
            "--gen-keys-dir",
            "--keysize",
            "--gen-signature",
            "--auto-create",
            "--priv",
            "--signature-path",
            "--pub",
        ],
        instead: "a minion makes its own key at its first start",
    },
    UnsupportedFlag {
        flags: &["--preserve-minions", "--rotate-aes-key"],
        instead: "a minion that loses its key loses its sessions at once",
    },
    UnsupportedFlag {
        flags: &["-u", "--user"],
        instead: "who asks is proved by the socket or a token",
    },
    UnsupportedFlag {
        flags: &["--finger-hash", "--hash-type"],
        instead: "fingerprints are SHA-256",
    },
];

/// What the program takes.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt-key",
    version,
    about = "Salt's command line for keys: which minions may work",
    after_help = "Example:\n  salt-key -a 'web-*' -y"
)]
pub struct Arguments {
    /// List keys: acc, pre (or un), den, rej, all
    #[arg(short, long, value_name = "ARG", group = "verb", help_heading = "Actions")]
    list: Option<Listing>,
    /// List all keys: the default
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
    /// Also take keys that are decided already
    #[arg(long, help_heading = "Actions")]
    include_all: bool,
    /// Also reject accepted keys
    #[arg(long, help_heading = "Actions")]
    include_accepted: bool,
    /// Also accept rejected keys
    #[arg(long, help_heading = "Actions")]
    include_rejected: bool,
    /// Also take denied keys
    #[arg(long, help_heading = "Actions")]
    include_denied: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Say nothing
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    common: Common,
}

impl AsRef<Common> for Arguments {
    fn as_ref(&self) -> &Common {
        &self.common
    }
}

/// What a list holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Listing {
    /// Accepted keys
    #[value(name = "acc", alias = "accepted")]
    Accepted,
    /// Keys that wait
    #[value(name = "pre", alias = "un", alias = "unaccepted")]
    Pending,
    /// Second keys for an id
    #[value(name = "den", alias = "denied")]
    Denied,
    /// Rejected keys
    #[value(name = "rej", alias = "rejected")]
    Rejected,
    /// All
    All,
}

/// A section of a list, in Salt's order.
struct Section {
    listing: Listing,
    state: KeyState,
    heading: &'static str,
    /// Its name in documents.
    name: &'static str,
    style: Style,
}

const SECTIONS: [Section; 4] = [
    section(Listing::Accepted, KeyState::Accepted, "Accepted Keys:", "minions", TEXT),
    section(Listing::Denied, KeyState::Denied, "Denied Keys:", "minions_denied", DENIED),
    section(Listing::Pending, KeyState::Pending, "Unaccepted Keys:", "minions_pre", BAD),
    section(Listing::Rejected, KeyState::Rejected, "Rejected Keys:", "minions_rejected", REJECTED),
];

const fn section(
    listing: Listing,
    state: KeyState,
    heading: &'static str,
    name: &'static str,
    style: Style,
) -> Section {
    Section { listing, state, heading, name, style }
}

/// Which decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verb {
    Accept,
    Reject,
    Delete,
}

impl Verb {
    fn path(self) -> &'static str {
        match self {
            Self::Accept => "/v1/keys/accept",
            Self::Reject => "/v1/keys/reject",
            Self::Delete => "/v1/keys/delete",
        }
    }

    fn done(self) -> &'static str {
        match self {
            Self::Accept => "accepted",
            Self::Reject => "rejected",
            Self::Delete => "deleted",
        }
    }
}

/// Carries it out.
pub async fn run(arguments: Arguments, session: &mut Session) -> Result<u8, CliError> {
    let verb = if arguments.accept.is_some() || arguments.accept_all {
        Some(Verb::Accept)
    } else if arguments.reject.is_some() || arguments.reject_all {
        Some(Verb::Reject)
    } else if arguments.delete.is_some() || arguments.delete_all {
        Some(Verb::Delete)
    } else {
        None
    };

    let keys: Vec<KeyView> = {
        let answer = session.client.get("/v1/keys", "").await?;
        session.fresh(answer)?
    };
    match verb {
        Some(verb) => decide(verb, &arguments, &keys, session).await,
        None => list(&arguments, &keys, session),
    }
}

/// `-l`, `-L`, `-f`, `-F`.
fn list(arguments: &Arguments, keys: &[KeyView], session: &mut Session) -> Result<u8, CliError> {
    let finger = arguments.finger_all || arguments.finger.is_some();
    let glob = arguments.finger.as_ref().map(|glob| Glob::new(glob));
    let wanted =
        |key: &&KeyView| glob.as_ref().is_none_or(|glob| glob.matches(key.minion.as_str()));
    let only = arguments.list.filter(|listing| *listing != Listing::All);
    let sections =
        SECTIONS.iter().filter(|section| only.is_none_or(|only| only == section.listing));

    let mut text = String::new();
    let mut document = Map::new();
    let mut found = false;
    for section in sections {
        let mine: Vec<&KeyView> =
            keys.iter().filter(|key| key.state == section.state).filter(wanted).collect();
        found |= !mine.is_empty();

        // Salt's lists name empty sections, its fingerprints do not.
        if !finger || !mine.is_empty() {
            text += &format!("{}\n", style::paint(section.style, section.heading));
        }

        for key in &mine {
            let finger = if finger { format!(":  {}", colons(key)) } else { String::new() };
            text +=
                &format!("{}\n", style::paint(section.style, &format!("{}{finger}", key.minion)));
        }

        let shown: Value = if finger {
            mine.iter()
                .map(|key| (key.minion.to_string(), Value::from(colons(key))))
                .collect::<Map>()
                .into()
        } else {
            mine.iter().map(|key| Value::from(key.minion.as_str())).collect()
        };

        document.insert(section.name.into(), shown);
    }

    if glob.is_some() && !found {
        session.screen.error(&no_match(arguments.finger.as_deref().unwrap_or_default(), "keys"))?;
        arguments.common.document(&json!({}), session)?;
        return Ok(EXIT_NO_MATCH);
    }

    if !arguments.quiet {
        let form = arguments.common.form();
        let text =
            if form.outputter == Outputter::Nested { text } else { form.value(&document.into()) };
        session.screen.data(&text)?;
    }

    Ok(0)
}

/// A fingerprint as Salt writes it.
fn colons(key: &KeyView) -> String {
    let digits: Vec<char> = key.fingerprint.to_string().chars().collect();
    digits.chunks(2).map(|pair| pair.iter().collect::<String>()).collect::<Vec<_>>().join(":")
}

fn no_match(glob: &str, what: &str) -> String {
    format!("The key glob '{glob}' does not match any {what}.")
}

async fn decide(
    verb: Verb,
    arguments: &Arguments,
    keys: &[KeyView],
    session: &mut Session,
) -> Result<u8, CliError> {
    let pattern = match verb {
        Verb::Accept => &arguments.accept,
        Verb::Reject => &arguments.reject,
        Verb::Delete => &arguments.delete,
    };
    let pattern = pattern.as_deref().unwrap_or("*");
    let glob = Glob::new(pattern);

    let includes = |state: KeyState| match (verb, state) {
        (Verb::Delete, _) | (_, KeyState::Pending) => true,
        (Verb::Accept, KeyState::Accepted) | (Verb::Reject, KeyState::Rejected) => false,
        (_, KeyState::Accepted) => arguments.include_all || arguments.include_accepted,
        (_, KeyState::Rejected) => arguments.include_all || arguments.include_rejected,
        // A denied key may be a stranger's: it has to be asked for.
        (_, KeyState::Denied) => arguments.include_denied,
    };

    let taken: Vec<&KeyView> = keys
        .iter()
        .filter(|key| glob.matches(key.minion.as_str()) && includes(key.state))
        .collect();

    if taken.is_empty() {
        let what = if verb == Verb::Delete {
            "accepted, unaccepted or rejected keys"
        } else {
            "unaccepted keys"
        };
        arguments.common.say(&no_match(pattern, what), session)?;
        arguments.common.document(&json!({ verb.done(): [] }), session)?;
        return Ok(if pattern == "*" { 0 } else { EXIT_NO_MATCH });
    }

    if !arguments.quiet {
        arguments.common.say(question(verb, &taken).trim_end(), session)?;
    }
    if !arguments.yes {
        session.confirm(&format!("{} keys would be {}.", taken.len(), verb.done()))?;
    }

    let mut code = 0;
    let mut decided = Vec::new();
    for key in taken {
        if verb == Verb::Accept
            && keys.iter().filter(|other| other.minion == key.minion).count() > 1
        {
            let id = &key.minion;
            session.screen.error(&format!(
                "{id} has several keys, and one of them may be a stranger's: \
                 compare `saltern key show {id}` with `saltern-minion fingerprint` there, \
                 then `saltern key accept --fingerprint`"
            ))?;
            code = 1;
            continue;
        }

        // One by one by id and fingerprint: what was shown is what is decided, whichever minion
        // enrols meanwhile.
        let select = KeySelection::Key {
            minion: key.minion.clone(),
            fingerprint: key.fingerprint.to_string(),
        };
        let body = KeyDecision {
            select,
            include_decided: verb != Verb::Delete && key.state != KeyState::Pending,
        };

        match session.client.post(verb.path(), &body).await.map_err(CliError::from) {
            Ok(answer) => {
                let changes: KeyChanges = session.fresh(answer)?;
                for key in changes.changed.iter().filter(|_| !arguments.quiet) {
                    let minion = style::paint(KEY, key.minion.as_str());
                    arguments
                        .common
                        .say(&format!("Key for minion {minion} {}.", verb.done()), session)?;
                }
                decided.extend(changes.changed.into_iter().map(|key| key.minion));
            }
            Err(error)
                if matches!(
                    error.refusal(),
                    Some(ApiErrorCode::NotFound | ApiErrorCode::Conflict)
                ) =>
            {
                session.screen.error(&error.to_string())?;
                code = 1;
            }
            Err(error) => return Err(error),
        }
    }

    arguments.common.document(&json!({ verb.done(): decided }), session)?;
    Ok(code)
}

/// Which keys are meant, by section.
fn question(verb: Verb, taken: &[&KeyView]) -> String {
    let mut text = format!("The following keys are going to be {}:\n", verb.done());
    for section in &SECTIONS {
        let mine: Vec<&&KeyView> = taken.iter().filter(|key| key.state == section.state).collect();
        if !mine.is_empty() {
            text += &format!("{}\n", style::paint(section.style, section.heading));
            text.extend(
                mine.iter()
                    .map(|key| format!("{}\n", style::paint(section.style, key.minion.as_str()))),
            );
        }
    }
    text
}
