//! `saltern pillar show|explain`: a pillar as a master renders it. No job is made, so nothing of it
//! is kept.

use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Page, document, nested};
use saltern_client::{query, segment};
use saltern_wire::pillar::{Origin, PillarView};
use saltern_wire::{MinionId, Value};
use serde_json::json;

/// Verbs over pillar.
#[derive(Debug, clap::Subcommand)]
pub enum PillarCommand {
    /// Show the pillar of a minion, or why it does not render; secrets are masked
    #[command(after_help = "Example:\n  saltern pillar show web-1 -o yaml")]
    Show(Whose),
    /// Show which files and lines made a value; a later one wins
    #[command(after_help = "Example:\n  saltern pillar explain web-1 nginx:port")]
    Explain {
        #[command(flatten)]
        whose: Whose,
        /// Which value; colons lead into nested ones
        key: String,
    },
}

/// Which pillar.
#[derive(Debug, clap::Args)]
pub struct Whose {
    /// Whose pillar
    minion: MinionId,
    /// Only this environment
    #[arg(long, value_name = "NAME")]
    pillarenv: Option<String>,
}

/// Carries out a verb.
pub async fn run(command: PillarCommand, session: &mut Session) -> Result<u8, CliError> {
    let (Whose { minion, pillarenv }, key) = match command {
        PillarCommand::Show(whose) => (whose, None),
        PillarCommand::Explain { whose, key } => (whose, Some(key)),
    };
    let parameters = [("key", &key), ("pillarenv", &pillarenv)];
    let given: Vec<_> = parameters
        .into_iter()
        .filter_map(|(name, value)| Some((name, value.as_deref()?)))
        .collect();
    let answer = session
        .client
        .get(&format!("/v1/minions/{}/pillar", segment(minion.as_str())), &query(&given))
        .await?;
    let view: PillarView = session.fresh(answer)?;
    match key {
        Some(key) => session.screen.show(&Explained { key, view })?,
        None => session.screen.show(&Shown { minion, pillar: view.value })?,
    }

    Ok(0)
}

struct Shown {
    minion: MinionId,
    pillar: Value,
}

impl Page for Shown {
    fn document(&self) -> Value {
        self.pillar.clone()
    }

    fn nested(&self) -> String {
        nested::entry(self.minion.as_str(), &self.pillar, nested::SALT)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["KEY", "VALUE"]);
        for (key, value) in self.pillar.as_object().into_iter().flatten() {
            table.row([key.clone(), value.to_string()]);
        }
        table
    }
}

struct Explained {
    key: String,
    view: PillarView,
}

impl Page for Explained {
    fn document(&self) -> Value {
        document(&self.view)
    }

    fn nested(&self) -> String {
        let line = |Origin { environment, location: place, via, value }: &Origin| match via
            .join(", ")
            .as_str()
        {
            "" => format!("{place} says {value}"),
            via => format!("{place} says {value} ({environment}, from {via})"),
        };

        let made_by: Value = self.view.origins.iter().map(line).collect();
        nested::entry(
            &self.key,
            &json!({ "value": self.view.value, "merged from": made_by }),
            nested::ORDERED,
        )
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["PLACE", "ENVIRONMENT", "FROM", "VALUE"]);
        for Origin { environment, location: place, via, value } in &self.view.origins {
            table.row([place.clone(), environment.clone(), via.join(", "), value.to_string()]);
        }
        table
    }
}
