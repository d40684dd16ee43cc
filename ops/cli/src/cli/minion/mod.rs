//! `saltern minion`: inspects and manages the accepted minions.

pub(super) mod adopt;
mod binaries;
pub(super) mod groups;
mod health;
pub(super) mod install;
pub(super) mod label;
mod list;
pub(super) mod moving;
mod revisions;
mod upgrade;

use super::target::TargetOptions;
use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Printable, document, nested, style};
use saltern_api_types::endpoints::ShowMinion;
use saltern_api_types::minion::Condition;
use saltern_api_types::revisions::{GoodRunView, NOT_RECORDED};
use saltern_api_types::{ApiError, ApiErrorCode, MinionView};
use saltern_client::ClientError;
use saltern_model::host::StateRun;
use saltern_wire::text::plural;
use saltern_wire::time::latency;
use saltern_wire::{Map, MinionId, Value};

/// The subcommands of `saltern minion`.
#[derive(Debug, clap::Subcommand)]
pub enum MinionCommand {
    /// List the minions with their health and their connection
    ///
    /// The masters answer from what they have stored, so minions that are offline are included. On
    /// a terminal, a long list shows first the minions that need attention, and groups them if they
    /// are many. The command exits with 2 if the target or the search matches no minion.
    #[command(after_help = "Examples:\n  saltern minion list --condition failed\n  saltern \
                            minion list -G os:Debian --grains kernelrelease --csv")]
    List(list::ListArguments),
    /// Show a minion's health, connection and grains
    #[command(after_help = "Example:\n  saltern minion show web-a")]
    Show {
        /// The id of the minion
        id: MinionId,
    },
    /// List a minion's state runs of the last 35 days, newest first
    ///
    /// Plans and other dry runs are not listed.
    #[command(after_help = "Example:\n  saltern minion runs web-a")]
    Runs {
        /// The id of the minion
        id: MinionId,
    },
    /// Show the last good revisions of minions, or list the minions that lack a revision
    ///
    /// A minion's revisions are recorded for each SLS, whenever a whole state run has succeeded. A
    /// minion has a revision only if every SLS was last good at that revision or at a later one.
    #[command(after_help = "Examples:\n  saltern minion revisions 'web-*'\n  saltern minion \
                            revisions --lacking fcf90d28 --sls app")]
    Revisions(revisions::RevisionsArgs),
    /// List the recent changes to a minion's grains, newest first
    #[command(after_help = "Example:\n  saltern minion grain-changes web-a")]
    GrainChanges {
        /// The id of the minion
        id: MinionId,
    },
    /// Show the latest value that each minion has published for a mine function
    Mine(super::mine::MineArguments),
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
    /// Make minions forget an owed state or a leftover
    Dismiss(super::dismiss::DismissArguments),
    /// Install or upgrade the minion on hosts over SSH, and get their keys accepted
    ///
    /// The hosts come from a roster, as for `salt-ssh`. Each one gets the program, a systemd unit
    /// and a configuration, and is done when its minion answers a ping. A host that is up to date
    /// stays as it is.
    #[command(after_help = "Examples:\n  saltern minion install 'web-*' --roster-file roster\n  \
                            saltern minion install deploy@db-1.example.org --sudo")]
    Install(Box<install::InstallArgs>),
    /// Upgrade minions to another binary, a few at a time
    ///
    /// The masters distribute the binary, which only an admin can upload. A host whose new agent
    /// does not connect goes back to the old one, and no further minion is started. The upgrade
    /// continues if this command exits.
    Upgrade(upgrade::UpgradeArguments),
    /// List, upload or remove the binaries to which minions can be upgraded
    #[command(subcommand)]
    Binaries(binaries::BinariesCommand),
    /// Move minions to another master without disconnecting them
    ///
    /// Each minion connects to the new master before it leaves the old one.
    #[command(
        after_help = "Examples:\n  saltern minion move 'web-*' --to m2\n  saltern minion move \
                      -L web-a,web-b"
    )]
    Move {
        /// The minions to move
        #[arg(value_name = "TARGET")]
        target: String,
        /// The name or number of the new master [default: each minion chooses the best other
        /// master]
        #[arg(long, value_name = "MASTER")]
        to: Option<String>,
        #[command(flatten)]
        target_options: TargetOptions,
    },
}

impl MinionCommand {
    /// Returns whether the command only reads, and exits by itself.
    pub fn is_read_only(&self) -> bool {
        match self {
            Self::List(_)
            | Self::Show { .. }
            | Self::Runs { .. }
            | Self::Revisions(_)
            | Self::GrainChanges { .. }
            | Self::Mine(_) => true,
            Self::Binaries(command) => matches!(command, binaries::BinariesCommand::List),
            Self::Label { .. }
            | Self::Dismiss(_)
            | Self::Install(_)
            | Self::Upgrade(_)
            | Self::Move { .. } => false,
        }
    }
}

/// Runs a `saltern minion` subcommand and returns its exit code.
///
/// Fails if the arguments are invalid, a request fails, or output cannot be written.
pub async fn run(command: MinionCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        MinionCommand::List(arguments) => list::run(arguments, session).await?,
        MinionCommand::Show { id } => {
            let response = session.client.send(ShowMinion { id: id.clone() }).await?;
            let minion: MinionView = session.unwrap_response(response)?;
            session.screen.show(&MinionOutput(minion))?;
        }
        MinionCommand::Runs { id } => health::runs(&id, session).await?,
        MinionCommand::Revisions(args) => return revisions::run(args, session).await,
        MinionCommand::GrainChanges { id } => health::grain_changes(&id, session).await?,
        MinionCommand::Mine(arguments) => return super::mine::run(arguments, session).await,
        MinionCommand::Dismiss(arguments) => return super::dismiss::run(arguments, session).await,
        MinionCommand::Label { id, labels } => return label::run(id, &labels, session).await,
        MinionCommand::Install(args) => return install::run(*args, session).await,
        MinionCommand::Upgrade(arguments) => return upgrade::run(arguments, session).await,
        MinionCommand::Binaries(command) => binaries::run(command, session).await?,
        MinionCommand::Move { target, to, target_options } => {
            return moving::run(target_options.target(target)?, to, session).await;
        }
    }

    Ok(0)
}

/// Returns the error for a selection that matches no minion. The command exits with 2.
pub(super) fn no_match(message: impl Into<String>) -> CliError {
    ClientError::Refused { failure: ApiError::new(ApiErrorCode::NoMatch, message) }.into()
}

/// Names the conditions of `minion`, as in `failed,offline`. A cloned minion gets no jobs, so it is
/// called `cloned` and never `healthy`.
fn conditions_text(minion: &MinionView) -> String {
    let mut names: Vec<&str> = minion.conditions.iter().copied().map(Condition::as_str).collect();
    if minion.cloned.is_some() {
        names.retain(|name| *name != Condition::Healthy.as_str());
        names.insert(0, "cloned");
    }
    names.join(",")
}

/// Describes a state run on one line: its function, time, job and result.
fn describe_run(run: &StateRun) -> String {
    let time = run.time.to_the_second();
    let mut text = format!("{} at {time}, job {}: {}", run.function, run.jid, run.result());
    if let Some(error) = &run.error {
        text += &format!("; {error}");
    }
    style::sanitize(&text)
}

/// Describes a last good run on one line: its SLS, and its revisions of states and pillar.
fn describe_good_run(run: &GoodRunView) -> String {
    let pillar = if run.pillar.is_empty() { "none".to_owned() } else { run.pillar_text() };
    style::sanitize(&format!("{}: states {}; pillar {pillar}", run.sls_text(), run.files_text()))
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
        if self.0.labels.is_empty() {
            map.shift_remove("labels");
        }

        map.insert("conditions".into(), conditions_text(&self.0).into());
        for (name, run) in [("last_run", &self.0.last_run), ("failed_run", &self.0.failed_run)] {
            if let Some(run) = run {
                map.insert(name.into(), describe_run(run).into());
            }
        }
        if let Some(undo) = self.0.undone {
            map.insert("undone".into(), format!("{undo} at {}", undo.time.to_the_second()).into());
        }
        if let Some(drift) = self.0.drift {
            let states = plural(drift.states, "state");
            let text = format!("{states} at {}, plan {}", drift.checked.to_the_second(), drift.jid);
            map.insert("drift".into(), text.into());
        }

        let times = [
            ("since", self.0.since),
            ("cloned", self.0.cloned),
            ("events_throttled", self.0.events_throttled),
        ];
        for (name, time) in times {
            if let Some(time) = time {
                map.insert(name.into(), time.to_the_second().into());
            }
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
        if let Some(coverage) = self.0.coverage
            && let Some(Value::String(presence)) = map.get_mut("presence")
        {
            *presence += &format!(" ({coverage})");
        }

        map
    }
}

impl Printable for MinionOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn text(&self) -> String {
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
    use saltern_api_types::{Coverage, Presence};
    use saltern_wire::Ordinal;

    fn minion(id: &str, presence: Presence) -> MinionView {
        MinionView::new(MinionId::new(id).expect("an id"), Ordinal(1), presence)
    }

    #[test]
    fn minion_is_shown_with_the_number_of_responding_masters() {
        let coverage = Some(Coverage { masters_heard: 2, masters_all: 3 });
        let page = MinionOutput(MinionView { coverage, ..minion("web-a", Presence::Unknown) });
        let shown = style::strip_colors(&text(&page, Format::Text));
        assert!(
            shown.contains("presence:\n        unknown (2/3 masters)\n")
                && !shown.contains("masters_all"),
            "{shown}"
        );
        assert_eq!(
            (page.document()["masters_heard"].clone(), page.document()["masters_all"].clone()),
            (2.into(), 3.into())
        );

        // A minion in a list has no coverage of its own, and must parse too.
        let current = page.document();
        let mut listed = current.as_object().expect("a mapping").clone();
        listed.shift_remove("masters_heard");
        let parsed: MinionView = serde_json::from_value(listed.into()).expect("readable");
        assert_eq!(parsed.coverage, None);
        assert_eq!(
            serde_json::from_value::<MinionView>(current).expect("readable").coverage,
            coverage
        );
    }

    #[test]
    fn a_longer_round_trip_has_fewer_decimals() {
        let formatted = [90, 1_250, 9_999, 10_000, 123_456].map(round_trip);
        assert_eq!(formatted, ["0.09 ms", "1.2 ms", "9.9 ms", "10 ms", "123 ms"]);
    }
}
