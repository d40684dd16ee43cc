//! `saltern minion`: inspects and manages the accepted minions.

pub(super) mod adopt;
mod binaries;
mod health;
pub(super) mod install;
pub(super) mod label;
pub(super) mod moving;
mod revisions;
mod upgrade;

use super::lookup::one_of;
use super::{CliError, Session};
use crate::output::style::{self, BAD, TEXT, WARN};
use crate::output::table::Table;
use crate::output::{Printable, document, nested};
use saltern_api_types::endpoints::{ListMinions, ShowMinion};
use saltern_api_types::host::Condition;
use saltern_api_types::revisions::{GoodRunView, NOT_RECORDED};
use saltern_api_types::{MinionList, MinionView, Presence};
use saltern_wire::agent::CLONED;
use saltern_wire::freeze::Blocks;
use saltern_wire::time::latency;
use saltern_wire::{Map, MinionId, Value};

/// The subcommands of `saltern minion`.
#[derive(Debug, clap::Subcommand)]
pub enum MinionCommand {
    /// List the accepted minions, grouped by whether they are connected
    #[command(after_help = "Example:\n  saltern minion list --state disconnected -o table")]
    List {
        /// List only minions in this state
        #[arg(long, value_enum, value_name = "STATE")]
        state: Option<PresenceState>,
        /// List only minions whose host has this condition
        #[arg(
            long,
            value_name = "CONDITION",
            value_parser = one_of(&Condition::ALL, Condition::as_str)
        )]
        condition: Option<Condition>,
    },
    /// List hosts with their conditions, operating system, address, labels and last state run
    ///
    /// The masters answer from what they have stored, so hosts that are offline are included.
    #[command(after_help = "Examples:\n  saltern minion inventory --condition failed\n  saltern \
                            minion inventory -G os:Debian --grains kernelrelease --csv")]
    Inventory(health::InventoryArgs),
    /// List a minion's state runs of the last 35 days, newest first
    ///
    /// Plans and other dry runs are not listed.
    #[command(after_help = "Example:\n  saltern minion runs web-a")]
    Runs {
        /// The id of the minion
        id: MinionId,
    },
    /// Show the last good revisions of hosts, or list the hosts that lack a revision
    ///
    /// A host's revisions are recorded for each SLS, whenever a whole state run has succeeded. A
    /// host has a revision only if every SLS was last good at that revision or at a later one.
    #[command(after_help = "Examples:\n  saltern minion revisions 'web-*'\n  saltern minion \
                            revisions --lacking fcf90d28 --sls app")]
    Revisions(revisions::RevisionsArgs),
    /// List the recent changes to a minion's grains, newest first
    #[command(after_help = "Example:\n  saltern minion grain-changes web-a")]
    GrainChanges {
        /// The id of the minion
        id: MinionId,
    },
    /// Show a minion's connection details and grains
    #[command(after_help = "Example:\n  saltern minion show web-a")]
    Show {
        /// The id of the minion
        id: MinionId,
    },
    /// Set or remove labels on a minion
    ///
    /// Unlike grains, labels cannot be forged by the minion. Targets, top files and templates read
    /// them as the grain `labels`.
    #[command(
        after_help = "Example:\n  saltern minion label web-a role=web canary-\n  saltern run \
                            -G labels:role:web test.ping"
    )]
    Label {
        /// The id of the minion
        id: MinionId,
        /// NAME=VALUE sets a label, NAME- removes one
        #[arg(required = true, value_name = "LABEL")]
        labels: Vec<String>,
    },
    /// Install or upgrade the minion on hosts over SSH, and get their keys accepted
    ///
    /// The hosts come from a roster, as for `salt-ssh`. Each one gets the program, a systemd unit
    /// and a configuration, and is done when its minion answers a ping. A host that is up to date
    /// stays as it is.
    #[command(after_help = "Examples:\n  saltern minion install 'web-*' --roster-file roster\n  \
                            saltern minion install deploy@db-1.example.org --sudo")]
    Install(Box<install::InstallArgs>),
    /// Replace stock salt-minions with Saltern's minion, or go back
    ///
    /// A job installs the new minion with the same id, grains and configuration. The command
    /// compares both minions, and switches only the hosts on which they agree. It stops and
    /// disables salt-minion there, but does not remove it. If the command is interrupted, run it
    /// again. It needs the admin role.
    Adopt(adopt::AdoptArgs),
    /// Upgrade minions to another binary, a few at a time
    ///
    /// The masters distribute the binary, which only an admin can upload. A host whose new agent
    /// does not connect goes back to the old one, and no further minion is started. The upgrade
    /// continues if this command exits.
    Upgrade(upgrade::UpgradeArguments),
    /// List, upload or remove the binaries to which minions can be upgraded
    #[command(after_help = "Example:\n  saltern minion binaries -o table")]
    Binaries {
        /// The change to make. Without one, the binaries are listed
        #[command(subcommand)]
        action: Option<binaries::BinariesAction>,
    },
    /// Move minions to another master without disconnecting them
    ///
    /// Each minion connects to the new master before it leaves the old one.
    #[command(
        after_help = "Examples:\n  saltern minion move 'web-*' --to m2\n  saltern minion move \
                      web-a web-b"
    )]
    Move {
        /// The minions to move: ids or globs
        #[arg(required = true, value_name = "MINION")]
        minions: Vec<String>,
        /// The name or number of the new master [default: each minion chooses the best other
        /// master]
        #[arg(long, value_name = "MASTER")]
        to: Option<String>,
    },
}

/// The connection state of a minion, as a command-line value. It mirrors the API's `Presence`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum PresenceState {
    /// The minion is connected to a master
    Connected,
    /// The minion is not connected to any master
    Disconnected,
    /// It is unknown whether the minion is connected, because a master is not responding
    Unknown,
}

impl PresenceState {
    fn from_presence(presence: Presence) -> Self {
        match presence {
            Presence::Connected => Self::Connected,
            Presence::Disconnected => Self::Disconnected,
            Presence::Unknown => Self::Unknown,
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Connected => "connected",
            Self::Disconnected => "disconnected",
            Self::Unknown => "unknown",
        }
    }

    fn style(self) -> anstyle::Style {
        match self {
            Self::Connected => TEXT,
            Self::Disconnected => BAD,
            Self::Unknown => WARN,
        }
    }
}

/// Runs a `saltern minion` subcommand and returns its exit code.
///
/// Fails if the arguments are invalid, a request fails, or output cannot be written.
pub async fn run(command: MinionCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        MinionCommand::List { state, condition } => {
            let response = session.client.send(ListMinions).await?;
            let list: MinionList = session.unwrap_response(response)?;
            let coverage = coverage_summary(&list);
            let mut shown = list;
            shown.minions.retain(|minion| {
                state.is_none_or(|state| state == PresenceState::from_presence(minion.presence))
                    && condition.is_none_or(|wanted| minion.conditions.contains(&wanted))
            });
            session.screen.show(&MinionListOutput { list: shown, coverage })?;
        }
        MinionCommand::Show { id } => {
            let response = session.client.send(ShowMinion { id: id.clone() }).await?;
            let minion: MinionView = session.unwrap_response(response)?;
            session.screen.show(&MinionOutput(minion))?;
        }
        MinionCommand::Inventory(args) => health::inventory(args, session).await?,
        MinionCommand::Runs { id } => health::runs(&id, session).await?,
        MinionCommand::Revisions(args) => return revisions::run(args, session).await,
        MinionCommand::GrainChanges { id } => health::grain_changes(&id, session).await?,
        MinionCommand::Label { id, labels } => return label::run(id, &labels, session).await,
        MinionCommand::Install(args) => return install::run(*args, session).await,
        MinionCommand::Adopt(args) => return adopt::run(args, session).await,
        MinionCommand::Upgrade(arguments) => return upgrade::run(arguments, session).await,
        MinionCommand::Binaries { action } => binaries::run(action, session).await?,
        MinionCommand::Move { minions, to } => return moving::run(&minions, to, session).await,
    }

    Ok(0)
}

/// Returns a summary of how many minions are connected and how many masters responded, such as
/// `connected 9,812 of 10,000 (5/5 masters)`.
fn coverage_summary(list: &MinionList) -> String {
    let connected =
        list.minions.iter().filter(|minion| minion.presence == Presence::Connected).count();
    let connected = format_thousands(connected);
    let all = format_thousands(list.minions.len());
    format!("connected {connected} of {all} ({}/{} masters)", list.masters_heard, list.masters_all)
}

/// Formats a number with commas between groups of three digits.
fn format_thousands(number: usize) -> String {
    let digits = number.to_string();
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Describes a minion on one line: any problems, its master and since when, its round-trip time,
/// its version and its last job.
fn describe_minion(minion: &MinionView) -> String {
    let connected = minion.presence == Presence::Connected;
    let master = minion
        .masters_text()
        .map(|master| if connected { master } else { format!("last connected to {master}") });
    let transport = minion.transport.as_ref().filter(|transport| !transport.is_default());

    let misconfigured = minion
        .stock
        .filter(|report| report.config.is_some_and(|config| !config.lacking().is_empty()));

    let parts = [
        (!minion.kind.is_native()).then(|| match misconfigured {
            Some(report) => format!("stock ({})", style::paint(WARN, &report.config_text())),
            None => "stock".into(),
        }),
        minion.cloned.map(|_| CLONED.to_owned()),
        minion.storage_error.as_deref().map(|trouble| style::paint(BAD, &style::sanitize(trouble))),
        minion
            .fanout_error
            .as_deref()
            .map(|error| format!("publish port unreachable ({})", style::sanitize(error))),
        minion.problems.text().map(|problems| style::paint(WARN, &problems)),
        master,
        transport.map(|transport| style::sanitize(&format!("over {transport}"))),
        minion.since.map(|since| format!("since {since}")),
        minion.round_trip_us.filter(|_| connected).map(round_trip),
        minion.version.as_ref().map(|version| format!("version {}", style::sanitize(version))),
        minion.last_job.map(|jid| format!("last job {jid}")),
    ];
    let bans = minion.freezes.iter().map(ToString::to_string);
    let bans = bans.map(|ban| style::paint(WARN, &style::sanitize(&ban)));
    let troubles = troubles(minion).map(|label| style::paint(BAD, label));
    troubles.chain(bans).chain(parts.into_iter().flatten()).collect::<Vec<_>>().join(", ")
}

/// Describes a last good run on one line: its SLS, and its revisions of states and pillar.
fn describe_good_run(run: &GoodRunView) -> String {
    let pillar = if run.pillar.is_empty() { "none".to_owned() } else { run.pillar_text() };
    style::sanitize(&format!("{}: states {}; pillar {pillar}", run.sls_text(), run.files_text()))
}

/// Returns the labels of the conditions that a minion's presence and freezes do not already show.
fn troubles(minion: &MinionView) -> impl Iterator<Item = &'static str> {
    let is_trouble = |condition: &Condition| {
        matches!(condition, Condition::Failed | Condition::LowDisk | Condition::Drifted)
    };
    minion.conditions.iter().copied().filter(is_trouble).map(Condition::label)
}

/// Formats a round trip of `micros` microseconds. The longer it is, the fewer decimals it gets.
fn round_trip(micros: u64) -> String {
    let decimals = match micros {
        0..1_000 => 2,
        1_000..10_000 => 1,
        _ => 0,
    };
    latency(micros, decimals)
}

/// The output of `minion list`: the minions, and a summary line with their counts.
struct MinionListOutput {
    list: MinionList,
    coverage: String,
}

impl Printable for MinionListOutput {
    fn document(&self) -> Value {
        document(&self.list)
    }

    fn lines(&self) -> Vec<Value> {
        self.list.minions.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        let mut out = String::new();
        for state in [PresenceState::Connected, PresenceState::Disconnected, PresenceState::Unknown]
        {
            out += &format!("{}:\n", style::paint(state.style(), state.as_str()));
            for minion in self
                .list
                .minions
                .iter()
                .filter(|minion| PresenceState::from_presence(minion.presence) == state)
            {
                let about = describe_minion(minion);
                let about = if about.is_empty() { String::new() } else { format!(": {about}") };
                out +=
                    &format!("    - {}{about}\n", style::paint(state.style(), minion.id.as_str()));
            }
        }
        out + &self.coverage + "\n"
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&[
            "MINION",
            "PRESENCE",
            "MASTER",
            "TRANSPORT",
            "SINCE",
            "ROUND TRIP",
            "VERSION",
            "LAST JOB",
        ]);

        for minion in &self.list.minions {
            let presence = PresenceState::from_presence(minion.presence).as_str();
            let presence = minion.cloned.map_or(presence, |_| "cloned");
            let frozen = if minion.freezes.iter().any(|freeze| freeze.blocks == Blocks::AllRuns) {
                ", frozen"
            } else if minion.freezes.is_empty() {
                ""
            } else {
                ", automatic runs frozen"
            };
            let mut status = vec![format!("{presence}{frozen}")];
            status.extend((!minion.kind.is_native()).then(|| minion.kind.to_string()));
            status.extend(troubles(minion).map(str::to_owned));
            table.row([
                minion.id.to_string(),
                status.join(", "),
                minion.masters_text().unwrap_or_default(),
                minion.transport.as_ref().map_or("", |transport| transport.kind.name()).to_owned(),
                minion.since.map(|time| time.to_string()).unwrap_or_default(),
                minion.round_trip_us.map(round_trip).unwrap_or_default(),
                minion.version.clone().unwrap_or_default(),
                minion.last_job.map(|jid| jid.to_string()).unwrap_or_default(),
            ]);
        }

        table.note(self.coverage.clone());
        table
    }
}

/// The output of `minion show`.
struct MinionOutput(MinionView);

impl MinionOutput {
    /// Returns the minion's fields for human-readable output. The id is omitted because it is the
    /// heading, and times are formatted instead of given in microseconds.
    fn display_fields(&self) -> Map {
        let Value::Object(mut map) = document(&self.0) else { return Map::new() };
        map.shift_remove("id");
        map.shift_remove("masters_heard");
        map.shift_remove("masters_all");
        if let Some(report) = self.0.stock {
            map.shift_remove("stock");
            map.shift_remove("master");
            map.shift_insert(2, "configuration".into(), report.config_text().into());
        }
        if let Some(since) = self.0.since {
            map.insert("since".into(), since.to_string().into());
        }
        if let Some(cloned) = self.0.cloned {
            map.insert("cloned".into(), cloned.to_string().into());
        }
        if !self.0.freezes.is_empty() {
            map.insert("freezes".into(), self.0.freezes.iter().map(ToString::to_string).collect());
        }
        if let Some(round_trip_us) =
            map.shift_remove("round_trip_us").and_then(|value| value.as_u64())
        {
            map.insert("round_trip".into(), round_trip(round_trip_us).into());
        }
        if let Some(runs) = &self.0.last_good {
            let texts: Value = runs.iter().map(describe_good_run).collect();
            map.insert(
                "last_good".into(),
                if runs.is_empty() { NOT_RECORDED.into() } else { texts },
            );
        }
        if let Some(coverage) = self.0.coverage {
            let presence = PresenceState::from_presence(self.0.presence).as_str();
            map.insert("presence".into(), format!("{presence} ({coverage})").into());
        }

        map
    }
}

impl Printable for MinionOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn nested(&self) -> String {
        nested::entry(self.0.id.as_str(), &Value::Object(self.display_fields()), nested::ORDERED)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["NAME", "VALUE"]);
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        for (name, value) in self.display_fields().iter().filter(|(name, _)| *name != "grains") {
            table.row([name.clone(), text(value)]);
        }

        for (name, value) in self.0.grains.iter().flatten() {
            table.row([format!("grains.{name}"), text(value)]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Format, text};
    use saltern_api_types::Coverage;
    use saltern_wire::Ordinal;

    fn minion(id: &str, presence: Presence) -> MinionView {
        MinionView {
            id: MinionId::new(id).expect("an id"),
            ordinal: Ordinal(1),
            presence,
            master: None,
            since: None,
            version: None,
            round_trip_us: None,
            last_job: None,
            last_good: None,
            grains: None,
            coverage: None,
            conditions: Vec::new(),
            cloned: None,
            freezes: Vec::new(),
            storage_error: None,
            fanout_error: None,
            transport: None,
            problems: saltern_wire::agent::MinionProblems::default(),
            events_throttled: None,
            congestion_refusal: None,
            kind: Default::default(),
            stock: None,
            masters: Vec::new(),
        }
    }

    #[test]
    fn minion_is_shown_with_the_number_of_responding_masters() {
        let coverage = Some(Coverage { masters_heard: 2, masters_all: 3 });
        let page = MinionOutput(MinionView { coverage, ..minion("web-a", Presence::Unknown) });
        let shown = style::strip_colors(&text(&page, Format::Nested));
        assert!(
            shown.contains("presence:\n        unknown (2/3 masters)\n")
                && !shown.contains("masters_all"),
            "{shown}"
        );
        assert_eq!(
            (page.document()["masters_heard"].clone(), page.document()["masters_all"].clone()),
            (2.into(), 3.into())
        );

        // A master of an older version omits the coverage, and its response must still parse.
        let current = page.document();
        let mut older = current.as_object().expect("a mapping").clone();
        older.shift_remove("masters_heard");
        let parsed: MinionView = serde_json::from_value(older.into()).expect("readable");
        assert_eq!(parsed.coverage, None);
        assert_eq!(
            serde_json::from_value::<MinionView>(current).expect("readable").coverage,
            coverage
        );
    }

    #[test]
    fn list_shows_coverage_and_minion_details() {
        let minions =
            vec![minion("web-a", Presence::Connected), minion("web-b", Presence::Disconnected)];
        let list = MinionList { minions, masters_heard: 2, masters_all: 3 };
        let coverage = coverage_summary(&list);
        let page = MinionListOutput { list, coverage };
        let expect = "connected:\n    - web-a\n\
                      disconnected:\n    - web-b\n\
                      unknown:\n\
                      connected 1 of 2 (2/3 masters)\n";
        assert_eq!(style::strip_colors(&text(&page, Format::Nested)), expect);

        let known = MinionView {
            master: Some("m1".into()),
            version: Some("0.1.0".into()),
            round_trip_us: Some(1_250),
            ..minion("web-a", Presence::Connected)
        };

        assert_eq!(describe_minion(&known), "m1, 1.2 ms, version 0.1.0");
        assert_eq!(
            describe_minion(&MinionView { presence: Presence::Unknown, ..known }),
            "last connected to m1, version 0.1.0"
        );

        let formatted = [90, 1_250, 9_999, 10_000, 123_456].map(round_trip);
        assert_eq!(formatted, ["0.09 ms", "1.2 ms", "9.9 ms", "10 ms", "123 ms"]);
        assert_eq!(
            [0, 999, 1_000, 9_812, 1_234_567].map(format_thousands),
            ["0", "999", "1,000", "9,812", "1,234,567"]
        );
    }
}
