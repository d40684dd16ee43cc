//! `saltern minion label`.

use crate::cli::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Page, document, nested};
use saltern_client::segment;
use saltern_wire::pillar::{LabelChange, Labels};
use saltern_wire::{MinionId, Value};

/// Reads `NAME=VALUE`.
pub(in crate::cli) fn parse_label(word: &str) -> Result<(String, String), String> {
    let (name, value) =
        word.split_once('=').ok_or_else(|| format!("{word:?} is no label: write NAME=VALUE"))?;
    Ok((name.into(), value.into()))
}

pub(super) async fn run(
    id: MinionId,
    words: &[String],
    session: &mut Session,
) -> Result<u8, CliError> {
    let mut change = LabelChange::default();
    for word in words {
        match word.strip_suffix('-').filter(|name| !name.contains('=')) {
            Some(name) => change.remove.push(name.into()),
            None => change.set.extend([parse_label(word).map_err(CliError::Usage)?]),
        }
    }

    let answer = session
        .client
        .post(&format!("/v1/minions/{}/labels", segment(id.as_str())), &change)
        .await?;
    let labels = session.fresh(answer)?;
    session.screen.show(&Labelled { id, labels })?;
    Ok(0)
}

struct Labelled {
    id: MinionId,
    labels: Labels,
}

impl Page for Labelled {
    fn document(&self) -> Value {
        document(&self.labels)
    }

    fn nested(&self) -> String {
        nested::entry(self.id.as_str(), &self.document(), nested::SALT)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["LABEL", "VALUE"]);
        for (name, value) in &self.labels {
            table.row([name.clone(), value.clone()]);
        }
        table
    }
}
