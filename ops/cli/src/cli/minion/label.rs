//! `saltern minion label`: sets and removes the labels of a minion.

use crate::cli::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Printable, document, nested};
use saltern_api_types::endpoints::{ChangeLabels, Endpoint};
use saltern_model::label::LabelChange;
use saltern_wire::pillar::Labels;
use saltern_wire::{MinionId, Value};

/// Splits `NAME=VALUE` into the name and the value. Fails if there is no `=`.
pub(in crate::cli) fn parse_label(argument: &str) -> Result<(String, String), String> {
    let (name, value) = argument
        .split_once('=')
        .ok_or_else(|| format!("invalid label {argument:?}; use NAME=VALUE"))?;
    Ok((name.into(), value.into()))
}

/// Changes the labels of minion `id` and prints the resulting labels. Each argument is `NAME=VALUE`
/// to set a label, or `NAME-` to remove one.
pub(super) async fn run(
    id: MinionId,
    arguments: &[String],
    session: &mut Session,
) -> Result<u8, CliError> {
    let mut change = LabelChange::default();
    for argument in arguments {
        match argument.strip_suffix('-').filter(|name| !name.contains('=')) {
            Some(name) => change.remove.push(name.into()),
            None => change.set.extend([parse_label(argument).map_err(CliError::Usage)?]),
        }
    }

    let response = session.client.send(ChangeLabels { id: id.clone() }.body(&change)).await?;
    let labels = session.unwrap_response(response)?;
    session.screen.show(&LabelsOutput { id, labels })?;
    Ok(0)
}

struct LabelsOutput {
    id: MinionId,
    labels: Labels,
}

impl Printable for LabelsOutput {
    fn document(&self) -> Value {
        document(&self.labels)
    }

    fn text(&self) -> String {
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
