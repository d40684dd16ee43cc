//! The user data and the shell script with which a new machine installs its minion.
//!
//! ```text
//!   cloud-init ─▶ script ─▶ download from a master ─▶ SHA-256 ─▶ saltern-minion install
//! ```
//!
//! The download is plain HTTP on the session port, which every minion can reach anyway. The script
//! contains the binary's SHA-256 and the CA's fingerprint, so it does not trust the network.
//!
//! Equal values give equal text, because a provider compares the user data of a repeated request.
//! The text contains the enrolment token, and must stay out of logs and command lines.

use crate::binary::{Architecture, BinaryId};
use crate::crypto::Fingerprint;
use crate::enrolment::EnrolmentSecret;
use crate::io::Address;
use crate::{Map, MinionId, Value};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The maximum size of user data, in bytes. It is the limit of EC2.
pub const USER_DATA_BYTES_MAX: usize = 16 << 10;

/// The path on a master's session port under which each binary is found by its SHA-256.
pub const DOWNLOAD_PATH: &str = "/minion";

/// The beginning of every script, which defines its functions.
const SCRIPT_HEAD: &str = include_str!("bootstrap.sh");

/// The file in which cloud-init saves the script.
const SCRIPT_PATH: &str = "/var/lib/cloud/saltern-bootstrap.sh";

/// The beginnings of the kinds of user data that cloud-init can combine with ours.
const CUSTOM_FORMATS: [&str; 4] = ["#!", "#cloud-config", "#cloud-boothook", "## template: jinja"];

/// The port of a master's sessions, unless the minion's configuration names another.
const SESSION_PORT_DEFAULT: u16 = 4506;

/// The information with which any new machine finds the masters and its minion. It has no secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Bootstrap {
    /// The addresses of the masters' session ports.
    pub masters: Vec<Address>,
    /// The fingerprint of the cluster's CA.
    pub ca_fingerprint: Fingerprint,
    /// The newest uploaded binary of each architecture that has one.
    pub binaries: Vec<(Architecture, BinaryId)>,
}

/// Everything that one machine needs to become a minion. The type has no `Debug`, because the
/// configuration and the user data may contain passwords.
#[derive(Clone)]
pub struct MachineBootstrap {
    /// The information about the cluster.
    pub bootstrap: Bootstrap,
    /// The minion's id, which cloud-init also makes the host name. With `None`, the id is the name
    /// that the host has already.
    pub id: Option<MinionId>,
    /// The token with which the minion enrols.
    pub token: EnrolmentSecret,
    /// The minion's configuration, under Salt's option names. Its `master` replaces the addresses
    /// in `bootstrap`, also for the download.
    pub minion: Map,
    /// The static grains.
    pub grains: Map,
    /// The operator's own user data, which runs before the minion is installed.
    pub custom_user_data: Option<String>,
    /// Whether the image has `saltern-minion` on its `PATH`, so that nothing is downloaded.
    pub is_preinstalled: bool,
}

/// The JSON document that the script passes to `saltern-minion install` on standard input.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InstallInput {
    /// The minion's id, or `None` for the name of the host.
    pub id: Option<MinionId>,
    /// The addresses at which the machine reaches the masters.
    pub masters: Vec<Address>,
    /// The fingerprint of the cluster's CA.
    pub ca_fingerprint: Fingerprint,
    /// The enrolment token.
    pub token: String,
    /// Further configuration, under Salt's option names.
    pub minion: Map,
    /// The static grains.
    pub grains: Map,
}

/// The reason why a machine cannot be given a minion.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// The machine has to download its minion, but the masters have none.
    #[error(
        "the masters have no minion binary for new machines to download; upload the static minions \
         with `saltern minion binaries upload /usr/bin/saltern-minion-*`"
    )]
    NoBinary,
    /// The minion's `master` or `master_port` is invalid. The field is the value, as JSON.
    #[error(
        "invalid value {0} in the minion's `master` or `master_port`; set `master` to HOST, to \
         HOST:PORT or to a list of them"
    )]
    Master(String),
    /// The user data has this many bytes, which is more than [`USER_DATA_BYTES_MAX`].
    #[error(
        "the user data has {0} bytes, but the limit is 16 KiB; move grains, minion options or your \
         own user data into states"
    )]
    TooLarge(usize),
    /// cloud-init would ignore the operator's user data.
    #[error(
        "your own user data cannot be combined with the installation of the minion; begin it with \
         one of: {}",
        CUSTOM_FORMATS.join(", ")
    )]
    CustomFormat,
    /// The operator's user data is not a script, and the machine does not run cloud-init.
    #[error(
        "your own user data needs cloud-init, which this machine does not use; write a script that \
         begins with #!"
    )]
    NeedsCloudInit,
}

impl Bootstrap {
    /// Creates the information for a cluster whose binaries are `uploaded`, newest first.
    pub fn new(
        masters: Vec<Address>,
        ca_fingerprint: Fingerprint,
        uploaded: impl IntoIterator<Item = (Architecture, BinaryId)>,
    ) -> Self {
        let mut binaries: Vec<(Architecture, BinaryId)> = Vec::new();
        for (architecture, binary) in uploaded {
            if binaries.iter().all(|(known, _)| *known != architecture) {
                binaries.push((architecture, binary));
            }
        }
        Self { masters, ca_fingerprint, binaries }
    }

    /// Returns a POSIX shell script that downloads the minion, and runs its subcommand `command`
    /// with `input` on standard input. The script fails if there is no binary for its host.
    pub fn script(&self, command: &str, input: &Value) -> String {
        format!(
            "{SCRIPT_HEAD}\n{}{}",
            self.download_lines(&self.masters),
            call_lines(command, input)
        )
    }

    /// Returns the lines of a script that download the minion from one of `masters`.
    fn download_lines(&self, masters: &[Address]) -> String {
        let mut script = "case $(uname -m) in\n".to_owned();
        for (architecture, sha256) in &self.binaries {
            script += &format!("  {architecture}) sha256={sha256} ;;\n");
        }
        script += "  *) sha256= ;;\nesac\ndownload";
        for master in masters {
            script += &format!(" 'http://{master}{DOWNLOAD_PATH}'");
        }
        script + "\n"
    }
}

impl MachineBootstrap {
    /// Describes a machine that downloads its minion and has no further configuration.
    pub fn new(bootstrap: Bootstrap, id: Option<MinionId>, token: EnrolmentSecret) -> Self {
        Self {
            bootstrap,
            id,
            token,
            minion: Map::new(),
            grains: Map::new(),
            custom_user_data: None,
            is_preinstalled: false,
        }
    }

    /// Returns the user data for cloud-init, in ASCII. It is a `#cloud-config`, or a
    /// `#cloud-config-archive` if the operator has user data too.
    ///
    /// Fails if there is no binary, if `master` is invalid, if the operator's user data has an
    /// unknown format, or if the result is too large.
    pub fn user_data(&self) -> Result<String, BootstrapError> {
        // Without `merge_how`, our lists would replace those in the operator's user data.
        let mut config =
            "#cloud-config\nmerge_how: list(append)+dict(no_replace,recurse_list)\n".to_owned();
        if let Some(id) = &self.id {
            config += &format!("hostname: {}\n", yaml_string(id.as_str()));
        }
        config += &format!("runcmd:\n- [sh, {SCRIPT_PATH}]\n");
        config += &format!("write_files:\n- path: {SCRIPT_PATH}\n  permissions: '0600'\n");
        config += &format!("  content: {}", yaml_block(&self.script_with(None)?));

        let text = match &self.custom_user_data {
            None => config,
            Some(custom) if can_be_combined(custom) => format!(
                "#cloud-config-archive\n- content: {}\n- content: {}",
                yaml_string(custom),
                yaml_block(&config)
            ),
            Some(_) => return Err(BootstrapError::CustomFormat),
        };

        if text.len() > USER_DATA_BYTES_MAX {
            return Err(BootstrapError::TooLarge(text.len()));
        }
        Ok(text)
    }

    /// Returns the POSIX shell script for a machine without cloud-init. Root runs it from a file or
    /// with `sh -s`, and may repeat it. It exits with 0 when the agent has started, and leaves the
    /// host name alone.
    ///
    /// Fails if there is no binary, if `master` is invalid, or if the operator's user data is not a
    /// script.
    pub fn script(&self) -> Result<String, BootstrapError> {
        match self.custom_user_data.as_deref() {
            Some(custom) if !custom.starts_with("#!") => Err(BootstrapError::NeedsCloudInit),
            custom => self.script_with(custom),
        }
    }

    /// Returns the script, which first runs the script `custom` if there is one.
    fn script_with(&self, custom: Option<&str>) -> Result<String, BootstrapError> {
        let masters = self.masters()?;
        let mut script = format!("{SCRIPT_HEAD}\n");
        if let Some(custom) = custom {
            script += &format!("run_script '{}'\n", custom.replace('\'', r"'\''"));
        }

        if !self.is_preinstalled {
            if self.bootstrap.binaries.is_empty() {
                return Err(BootstrapError::NoBinary);
            }

            script += &self.bootstrap.download_lines(&masters);
        }

        let input = json!(InstallInput {
            id: self.id.clone(),
            masters,
            ca_fingerprint: self.bootstrap.ca_fingerprint,
            token: self.token.text().into(),
            minion: self.minion.clone(),
            grains: self.grains.clone(),
        });
        Ok(script + &call_lines("install", &input))
    }

    /// Returns the addresses at which this machine reaches the masters.
    fn masters(&self) -> Result<Vec<Address>, BootstrapError> {
        let invalid = |value: &Value| BootstrapError::Master(value.to_string());
        let chosen = match self.minion.get("master") {
            None => return Ok(self.bootstrap.masters.clone()),
            Some(Value::Array(list)) if !list.is_empty() => list.as_slice(),
            Some(one) => std::slice::from_ref(one),
        };
        let port = match self.minion.get("master_port") {
            None => SESSION_PORT_DEFAULT,
            Some(port) => port.to_string().trim_matches('"').parse().map_err(|_| invalid(port))?,
        };

        let parse = |value: &Value| Address::parse(value.as_str()?, Some(port)).ok();
        chosen.iter().map(|value| parse(value).ok_or_else(|| invalid(value))).collect()
    }
}

/// Returns the lines of a script that run the minion's subcommand `command` with `input`.
fn call_lines(command: &str, input: &Value) -> String {
    // The JSON is one line, so it cannot end the here-document.
    format!("\"$program\" {command} <<'END'\n{}\nEND\n", ascii_json(input))
}

/// Returns whether cloud-init handles `custom` as a part of an archive. Archives do not nest.
fn can_be_combined(custom: &str) -> bool {
    CUSTOM_FORMATS.iter().any(|format| custom.starts_with(format))
        && !custom.starts_with("#cloud-config-archive")
}

/// Returns `value` as JSON in printable ASCII. YAML forbids some other characters, and takes some
/// for line breaks.
fn ascii_json(value: &Value) -> String {
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(byte @ b' '..=b'~') => char::from(byte).to_string(),
        Ok(_) | Err(_) => format!("\\u{unit:04x}"),
    };
    value.to_string().encode_utf16().map(escape).collect()
}

/// Returns `text` as a quoted YAML string in printable ASCII. Unlike JSON, YAML has no surrogates.
fn yaml_string(text: &str) -> String {
    let escape = |character: char| match character {
        ' '..='~' => character.to_string(),
        _ => format!("\\U{:08x}", u32::from(character)),
    };
    json!(text).to_string().chars().map(escape).collect()
}

/// Returns the ASCII lines `text` as a literal YAML block, for a key of a top-level list's item.
fn yaml_block(text: &str) -> String {
    let mut block = "|\n".to_owned();
    for line in text.lines() {
        let indent = if line.is_empty() { "" } else { "    " };
        block += &format!("{indent}{line}\n");
    }
    block
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(minion: Value, custom: Option<&str>) -> MachineBootstrap {
        let bootstrap = Bootstrap {
            masters: vec![Address::new("m1", 4506)],
            ca_fingerprint: Fingerprint([1; 32]),
            binaries: vec![(Architecture::X86_64, BinaryId::of(&b"minion"[..]).unwrap())],
        };
        MachineBootstrap {
            minion: serde_json::from_value(minion).unwrap(),
            custom_user_data: custom.map(str::to_owned),
            ..MachineBootstrap::new(bootstrap, None, EnrolmentSecret::from_random([2; 32]))
        }
    }

    #[test]
    fn the_minions_own_masters_serve_the_download() {
        let script = |minion| machine(minion, None).script();

        let chosen = script(json!({"master": ["gw", "[::1]:7"], "master_port": 9})).unwrap();
        assert!(chosen.contains("\ndownload 'http://gw:9/minion' 'http://[::1]:7/minion'\n"));

        for master in [json!("a';id'"), json!([]), json!(1)] {
            let error = BootstrapError::Master(master.to_string());
            assert_eq!(script(json!({"master": master})), Err(error));
        }
    }

    #[test]
    fn user_data_that_would_not_run_is_refused() {
        let with = |custom: &str| machine(json!({}), Some(custom));

        assert_eq!(with("echo").user_data(), Err(BootstrapError::CustomFormat));
        assert_eq!(with("#cloud-config").script(), Err(BootstrapError::NeedsCloudInit));
        assert!(matches!(with(&"#!".repeat(8000)).user_data(), Err(BootstrapError::TooLarge(_))));
    }
}
