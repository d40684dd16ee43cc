//! The command-line flags that override keys of the master's configuration.

use saltern_config_loader::flag_name;
use std::path::PathBuf;

/// The flags that every command of `saltern-master` takes.
///
/// Values are kept as text here, and are checked when the configuration is loaded.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Flags {
    /// Configuration file, /etc/saltern/master.yaml by default; for NAME.yaml, the files
    /// NAME.d/*.yaml are read after it
    #[arg(long, short = 'c', value_name = "FILE", global = true)]
    pub config: Option<PathBuf>,
    /// Name of this master
    #[arg(long, alias = "name", value_name = "NAME", global = true)]
    pub id: Option<String>,
    /// IP address to listen on; 0.0.0.0 means all addresses
    #[arg(long, value_name = "IP", global = true)]
    pub interface: Option<String>,
    /// Host name or IP address at which minions and other masters reach this master
    #[arg(long, value_name = "HOST", global = true)]
    pub advertise: Option<String>,
    /// Port on which jobs are published to minions
    #[arg(long, value_name = "PORT", global = true)]
    pub publish_port: Option<String>,
    /// Port on which minions connect and send their returns
    #[arg(long, value_name = "PORT", global = true)]
    pub ret_port: Option<String>,
    /// Port for connections from other masters
    #[arg(long, value_name = "PORT", global = true)]
    pub mesh_port: Option<String>,
    /// Port of the HTTPS API
    #[arg(long, value_name = "PORT", global = true)]
    pub api_port: Option<String>,
    /// Directory for this master's keys and data
    #[arg(long, value_name = "DIR", global = true)]
    pub data_dir: Option<String>,
    /// Unix socket of the API, for `saltern` on this machine
    #[arg(long, value_name = "FILE", global = true)]
    pub socket: Option<String>,
    /// File with the API's bearer token
    #[arg(long, value_name = "FILE", global = true)]
    pub api_token_file: Option<String>,
    /// Region that this master is in
    #[arg(long, value_name = "NAME", global = true)]
    pub region: Option<String>,
    /// Availability zone that this master is in
    #[arg(long, value_name = "NAME", global = true)]
    pub zone: Option<String>,
    /// Log level: error, warning, info, debug or trace
    #[arg(long, short = 'l', value_name = "LEVEL", global = true)]
    pub log_level: Option<String>,
    /// Log format: text or json
    #[arg(long, value_name = "FORMAT", global = true)]
    pub log_format: Option<String>,
    /// Timing profile of the whole cluster, to suit the latency between masters: auto, lan, metro
    /// or geo
    #[arg(long, value_name = "PROFILE", global = true)]
    pub profile: Option<String>,
}

impl Flags {
    /// Returns the configuration key and the value of each flag that was given.
    pub(crate) fn given(&self) -> Vec<(&'static str, &str)> {
        let all = [
            ("id", &self.id),
            ("interface", &self.interface),
            ("advertise", &self.advertise),
            ("publish_port", &self.publish_port),
            ("ret_port", &self.ret_port),
            ("mesh_port", &self.mesh_port),
            ("api_port", &self.api_port),
            ("data_dir", &self.data_dir),
            ("socket", &self.socket),
            ("api_token_file", &self.api_token_file),
            ("region", &self.region),
            ("zone", &self.zone),
            ("log_level", &self.log_level),
            ("log_format", &self.log_format),
            ("profile", &self.profile),
        ];

        all.into_iter().filter_map(|(key, text)| Some((key, text.as_deref()?))).collect()
    }

    /// Returns the command line for `command` with these flags, for messages that suggest it.
    pub fn with_command(&self, command: &str) -> String {
        let mut line = format!("saltern-master {command}");
        if let Some(config) = &self.config {
            line += &format!(" --config {}", config.display());
        }

        for (key, text) in self.given() {
            line += &format!(" {} {text}", flag_name(key));
        }
        line
    }
}
