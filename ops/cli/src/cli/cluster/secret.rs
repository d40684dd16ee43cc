//! `saltern cluster rotate-secrets`: replaces the state secret, which all masters share, without
//! downtime.

use super::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Printable, document};
use saltern_api_types::endpoints::{RotateClusterSecrets, ShowClusterSecrets};
use saltern_api_types::member::{SecretsView, WrongDealer};
use saltern_wire::Value;

/// Requests the masters to replace the state secret, the key material that they all share. With
/// `show`, only prints which secret is current and which masters hold it.
///
/// Returns the exit code 75 if the requested rotation is still in progress, and otherwise 0.
pub(super) async fn run(show: bool, session: &mut Session) -> Result<u8, CliError> {
    if show {
        let response = session.client.send(ShowClusterSecrets).await?;
        let view: SecretsView = session.unwrap_response(response)?;
        session.screen.show(&RotationOutput(view))?;
        return Ok(0);
    }

    let question = "This replaces the cluster encryption key on every master. Unused join tokens \
                    become invalid, and users of the web UI have to sign in again.";
    session.confirm(question)?;

    let response = session.client.send(RotateClusterSecrets).await?;
    let view: SecretsView = session.unwrap_response(response)?;
    let in_progress = view.wanted > view.epoch;
    session.screen.show(&RotationOutput(view))?;
    Ok(if in_progress { 75 } else { 0 })
}

struct RotationOutput(SecretsView);

impl Printable for RotationOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn text(&self) -> String {
        let SecretsView { epoch, wanted, holders, missing, wrong_dealers } = &self.0;
        let mut out = format!("cluster encryption key {epoch} is in use\n");
        if wanted > epoch {
            out += &format!(
                "cluster encryption key {wanted} is still being distributed; check again with \
                 `saltern cluster rotate-secrets --show`\n"
            );
        }

        out += &format!("held by: {}\n", holders.join(", "));
        if !missing.is_empty() {
            out += &format!(
                "not confirmed by: {} (a master fetches the key when it reconnects)\n",
                missing.join(", ")
            );
        }

        for WrongDealer { dealer, witness } in wrong_dealers {
            out += &format!(
                "{witness} reports that {dealer} sent it an invalid share of the CA key; run \
                 `saltern doctor` for advice\n"
            );
        }

        out
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MASTER", "HOLDS", "IN USE", "WANTED"]);
        let rows = self
            .0
            .holders
            .iter()
            .map(|name| (name, "yes"))
            .chain(self.0.missing.iter().map(|name| (name, "?")));

        for (name, holds) in rows {
            table.row([
                name.clone(),
                holds.into(),
                self.0.epoch.to_string(),
                self.0.wanted.to_string(),
            ]);
        }

        table
    }
}
