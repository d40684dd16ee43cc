//! `saltern migrate import`: converts the configuration of a Salt master, a minion and salt-cloud.
//!
//! A master's configuration is converted here. A minion's is converted by `saltern-minion import`,
//! because only that program knows which keys it accepts. The RSA keys of a Salt master go into
//! a running cluster instead of files, which is the work of [`import_keys`].

use super::migration::{minion_program, run_and_parse};
use super::{CliError, GlobalOptions, import_keys};
use crate::output::style::sanitize;
use crate::output::table::Table;
use crate::output::{Printable, Screen, document};
use saltern_config::{Config, ConfigError};
use saltern_config_loader::parse_file;
use saltern_salt_config::convert::RefusedConfig;
use saltern_salt_config::{
    DIR_DEFAULT, Import, ImportError, ImportOptions, ImportReport, OUTPUT_DIR_DEFAULT, Role,
};
use saltern_wire::Value;
use saltern_wire::io::Entropy;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use tokio::process::Command;

/// The arguments of `saltern migrate import`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The command writes master.yaml, minion.yaml or both, and changes nothing in Salt's directory.
A master's reactor rules, schedules, returners and permissions of peers go into automation.yaml,
for `saltern automation push`. The permissions of its users go into access.yaml, for
`saltern access push`.
The providers, profiles and maps of salt-cloud go into the directory cloud.
On a host that has only the minion's package, run `saltern-minion import` instead.

With --role keys, the command writes no files. It stores the Salt master's private key and its
minions' accepted, pending and rejected keys in a running cluster, which can then serve those
minions. This needs the admin role, and can be repeated.

Examples:
  saltern migrate import --dry-run
  saltern migrate import /etc/salt --role master --output-dir ./saltern
  saltern migrate import /etc/salt --role keys

Exit codes:
  0   no key is unsupported; the report may still list differences
  1   the files were written, but the effect of some keys is lost; or a minion's key was left out
  78  nothing was imported, because a file cannot be read, written or replaced")]
pub struct ImportArguments {
    /// Salt's configuration directory
    #[arg(value_name = "DIR", default_value = DIR_DEFAULT)]
    dir: PathBuf,
    /// The directory for the new files [default: /etc/saltern]
    #[arg(long, value_name = "DIR")]
    output_dir: Option<PathBuf>,
    /// Import only the configuration of this program, or the master's RSA keys [default: each
    /// configuration that exists]
    #[arg(long, value_parser = ["master", "minion", "cloud", "keys"])]
    role: Option<String>,
    /// Replace existing files, or with --role keys, another key of the gateway
    #[arg(long)]
    force: bool,
    /// Only list the keys; do not write anything
    #[arg(long)]
    dry_run: bool,
    /// The version of Salt that has used the files, such as 3006 [default: the installed one]
    #[arg(long, value_name = "VERSION", value_parser = saltern_salt_config::version::parse)]
    salt_version: Option<u64>,
}

/// The reports about the master, the minion and salt-cloud, as far as each was imported.
struct Reports(Vec<ImportReport>);

/// Runs `saltern migrate import`, and returns 1 if a key is unsupported and otherwise 0. If
/// `saltern-minion` exits with an error, returns that exit code.
///
/// Fails if the master's configuration cannot be imported, or `saltern-minion` cannot be run.
pub async fn run(
    arguments: ImportArguments,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let ImportArguments { dir, output_dir, role, force, dry_run, salt_version } = arguments;
    let imports_keys = role.as_deref() == Some("keys");
    if imports_keys && output_dir.is_some() {
        let message = "--role keys writes to the cluster and not to files; remove --output-dir";
        return Err(CliError::Usage(message.into()));
    }

    if dir.is_file() {
        let cause = "this is a file; name Salt's configuration directory, such as /etc/salt".into();
        return Err(CliError::Input { path: dir, cause });
    }

    let output_dir = output_dir.unwrap_or_else(|| OUTPUT_DIR_DEFAULT.into());
    let options = ImportOptions { salt_dir: dir, output_dir, force, dry_run, salt_version };
    if imports_keys {
        return import_keys::run(&options, &mut global.client(entropy)?, screen).await;
    }

    let is_wanted = |candidate: Role| match &role {
        Some(name) => name == candidate.name(),
        None => candidate.is_configured_in(&options.salt_dir),
    };
    let imports_minion = is_wanted(Role::Minion);

    let cloud = match role.as_deref() {
        None => Import::prepare_cloud(&options)?,
        Some("cloud") => {
            let missing = ImportError::NoCloudProvider(options.salt_dir.clone());
            Some(Import::prepare_cloud(&options)?.ok_or(missing)?)
        }
        Some(_) => None,
    };

    // Prepare the master's files first, so that a problem with either program writes nothing. If
    // nothing is configured, this reports the missing files.
    let mut master = None;
    if is_wanted(Role::Master) || (!imports_minion && cloud.is_none()) {
        master = Some(saltern_import::prepare_master(&options, &check_master)?);
    }

    let mut reports = Vec::new();
    if imports_minion {
        match run_and_parse(minion_command(&options)).await {
            Ok(Ok(report)) => reports.push(report),
            Ok(Err(code)) => return Ok(code),
            Err(error) => {
                screen.note("To import only the master's configuration, pass --role master.")?;
                return Err(error);
            }
        }
    }
    if let Some(master) = master {
        reports.insert(0, master.write()?);
    }
    if let Some(cloud) = cloud {
        reports.push(cloud.write()?);
    }

    let has_unsupported_keys = reports.iter().any(|report| report.unsupported_count() > 0);
    screen.show(&Reports(reports))?;
    Ok(has_unsupported_keys.into())
}

/// Returns the configuration of a master whose only file has the content `text`.
///
/// Fails with the reason why the master would refuse that file.
pub(super) fn load_master(text: &str) -> Result<Config, String> {
    let keys = parse_file(Path::new("master.yaml"), text).map_err(|error| error.reason())?;
    Config::from_keys(keys, "host").map_err(|error| match error {
        ConfigError::Contradiction(reason) => reason,
        ConfigError::Load(error) => error.to_string(),
    })
}

/// Returns the reason why a master would refuse a configuration file with the content `text`.
pub(super) fn check_master(text: &str) -> Result<(), RefusedConfig> {
    load_master(text).map(drop).map_err(RefusedConfig)
}

/// Builds the command `saltern-minion import` with the given `options`.
fn minion_command(options: &ImportOptions) -> Command {
    let mut command = Command::new(minion_program());
    command.args(["import", "--json", "--output-dir"]).arg(&options.output_dir);
    command.args(options.force.then_some("--force")).args(options.dry_run.then_some("--dry-run"));
    command.args(options.salt_version.map(|release| format!("--salt-version={release}")));
    command.arg("--").arg(&options.salt_dir).stdin(Stdio::null()).stdout(Stdio::piped());
    command
}

impl Printable for Reports {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn text(&self) -> String {
        let texts: Vec<String> = self.0.iter().map(ImportReport::to_text).collect();
        texts.join("\n").lines().map(|line| sanitize(line) + "\n").collect()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["ROLE", "KEY", "CLASS", "PLACE", "CONSEQUENCE"]);
        for report in &self.0 {
            for finding in &report.keys {
                table.row([
                    report.role.clone(),
                    finding.key.clone(),
                    finding.class.heading().to_lowercase(),
                    finding.place().unwrap_or_default(),
                    finding.consequence.clone(),
                ]);
            }
            for warning in &report.security_warnings {
                table.note(format!("Security warning: {warning}"));
            }
        }
        table
    }
}
