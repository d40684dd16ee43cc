//! The options of `saltern key enrolment token` that wrap the token in user data, for machines that
//! another tool creates.

use super::parse_master;
use crate::cli::minion::install::fetch_bootstrap;
use crate::cli::{CliError, Session};
use crate::output::Printable;
use crate::output::table::Table;
use saltern_wire::Value;
use saltern_wire::cloud::bootstrap::MachineBootstrap;
use saltern_wire::enrolment::{EnrolmentSecret, secret_id_of};
use saltern_wire::io::Address;
use serde_json::json;

/// The arguments that describe the user data.
#[derive(Debug, clap::Args)]
pub struct UserDataArgs {
    /// Print user data for cloud-init, which installs the minion and enrols it under the host's
    /// name
    #[arg(long, group = "user_data")]
    cloud_init: bool,
    /// Print a shell script that does the same, for machines without cloud-init
    #[arg(long, group = "user_data")]
    script: bool,
    /// The addresses at which the machines reach the masters, separated by commas [default: the
    /// addresses that the masters advertise]
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = parse_master)]
    #[arg(requires = "user_data")]
    master: Vec<Address>,
    /// Give the minions a grain whose value is a string; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_grain, requires = "user_data")]
    grain: Vec<(String, String)>,
    /// Have the minions apply their highstate whenever they start
    #[arg(long, requires = "user_data")]
    highstate: bool,
    /// Use the saltern-minion of the machines' image, instead of downloading it from a master
    #[arg(long, requires = "user_data")]
    preinstalled: bool,
}

/// User data and its token, for printing. The default format prints only the user data.
pub(super) struct UserData {
    token: EnrolmentSecret,
    text: String,
}

impl UserDataArgs {
    /// Returns the user data that enrols with `token`, or `None` if the operator wants none.
    ///
    /// Fails if a request fails, if the masters have no binary, or if the result is too large.
    pub(super) async fn render(
        self,
        token: &EnrolmentSecret,
        session: &Session,
    ) -> Result<Option<UserData>, CliError> {
        if !self.cloud_init && !self.script {
            return Ok(None);
        }

        let bootstrap = fetch_bootstrap(session).await?;
        let mut machine = MachineBootstrap::new(bootstrap, None, token.clone());
        machine.is_preinstalled = self.preinstalled;
        machine.grains = self.grain.into_iter().map(|(name, value)| (name, value.into())).collect();
        if !self.master.is_empty() {
            machine.minion.insert("master".into(), json!(self.master));
        }
        if self.highstate {
            machine.minion.insert("startup_states".into(), "highstate".into());
        }

        let text = if self.script { machine.script() } else { machine.user_data() };
        let text = text.map_err(|error| CliError::Usage(error.to_string()))?;
        Ok(Some(UserData { token: machine.token, text }))
    }
}

impl Printable for UserData {
    fn document(&self) -> Value {
        let id = secret_id_of(&self.token.public_key());
        json!({ "id": id, "token": self.token.text(), "user_data": self.text })
    }

    fn text(&self) -> String {
        self.text.clone()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["USER DATA"]);
        for line in self.text.lines() {
            table.row([line.to_owned()]);
        }
        table
    }
}

fn parse_grain(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some(("id" | "saltern_version", _)) => Err("the minion sets this grain; use another name"),
        Some(("", _)) | None => Err("use NAME=VALUE, as in role=web"),
        Some((name, value)) => Ok((name.into(), value.into())),
    }
}
