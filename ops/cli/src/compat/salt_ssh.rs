//! `salt-ssh TARGET FUNCTION …`: the flags and the output of Salt's program for hosts without an
//! agent. The work is that of `saltern ssh run`, and needs no master.

use super::{CommonOptions, SaltCommand, UnsupportedFlag};
use crate::cli::ssh::calls::{Action, Reply};
use crate::cli::ssh::hosts::HostOptions;
use crate::cli::ssh::settings::SaltSettings;
use crate::cli::ssh::trees::CallOptions;
use crate::cli::{CliError, EXIT_MISSING};
use clap::parser::ValueSource;
use clap::{ArgMatches, FromArgMatches};
use saltern_sls::SALT_WORDS;
use saltern_system::clock::SystemClock;
use saltern_wire::io::Entropy;
use saltern_wire::{Map, MinionId, Value};
use serde_json::json;
use std::ffi::OsString;
use std::sync::Arc;

/// The flags of `salt-ssh` that Saltern does not support.
pub const REFUSED: &[UnsupportedFlag] = &[
    UnsupportedFlag {
        flags: &["--passwd", "--priv-passwd"],
        instead: "other users can read a command line; use --askpass or ssh-agent, or set `passwd` \
                  or `priv_passwd` in the roster",
    },
    UnsupportedFlag {
        flags: &["--no-host-keys"],
        instead: "use -i, which accepts new host keys but no changed ones",
    },
    UnsupportedFlag {
        flags: &["-G", "--grain", "-P", "--grain-pcre", "-R", "--range", "--delimiter"],
        instead: "a roster is matched by id; use a glob, -L, -E or -N",
    },
    UnsupportedFlag {
        flags: &["--update-roster"],
        instead: "list the hosts in the roster yourself, or name one as USER@HOST",
    },
    UnsupportedFlag {
        flags: &[
            "--min-extra-modules",
            "--thin-extra-modules",
            "--thin-exclude-saltexts",
            "--relenv",
            "--python2-bin",
            "--python3-bin",
        ],
        instead: "no Python is copied to the host or needed there; remove the option",
    },
    UnsupportedFlag {
        flags: &["--remote-port-forwards"],
        instead: "use --ssh-option 'RemoteForward=PORT HOST:PORT'",
    },
    UnsupportedFlag {
        flags: &["--jid"],
        instead: "there is no job cache without a cluster; use `saltern ssh attach` to get one",
    },
    UnsupportedFlag {
        flags: &["--no-parse"],
        instead: "put a value in a second pair of quotes to keep it text",
    },
];

/// The modules whose functions Salt's `salt-ssh` runs on the caller. Their errors are plain text.
const WRAPPED_MODULES: &[&str] = &[
    "cmd",
    "config",
    "cp",
    "defaults",
    "grains",
    "log",
    "mine",
    "pillar",
    "publish",
    "saltcheck",
    "slsutil",
    "state",
];

/// The arguments of `salt-ssh`.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt-ssh",
    version,
    allow_negative_numbers = true,
    override_usage = "salt-ssh [options] '<target>' <function> [arguments]",
    about = "Salt-compatible command that runs a function on hosts over SSH",
    after_help = "Example:\n  salt-ssh 'web-*' state.apply nginx\n\n\
                  The command needs no master, and the hosts need neither an agent nor \
                  Python.\nDifferences from Salt are listed in \
                  /usr/share/doc/saltern/reference/differences-from-salt.md"
)]
pub struct Arguments {
    /// The hosts: a glob of the ids in the roster, or USER@HOST
    #[arg(value_name = "target", required_unless_present = "list_hosts")]
    expression: Option<String>,
    /// The function to run, as module.function
    #[arg(required_unless_present = "list_hosts")]
    function: Option<String>,
    /// The arguments of the function; NAME=VALUE passes a keyword argument
    arguments: Vec<String>,
    /// Run the function and its arguments as a shell command, without sudo and without copying a
    /// program to the host
    #[arg(short, long, visible_alias = "raw-shell")]
    #[arg(conflicts_with_all = ["file_root", "pillar_root"])]
    raw: bool,
    /// List the id and the address of every host in the roster
    #[arg(short = 'H', long = "hosts", conflicts_with = "expression")]
    list_hosts: bool,
    /// Print all returns together at the end
    #[arg(short = 's', long = "static")]
    at_end: bool,
    /// Name the selected hosts first, on standard error
    #[arg(short, long)]
    verbose: bool,
    /// Not needed, because a host fetches every file that it reads
    #[arg(long, value_name = "FILES")]
    extra_filerefs: Option<String>,
    /// Not needed, because grains and pillar are never reused
    #[arg(long, visible_alias = "refresh-cache")]
    refresh: bool,
    /// Not needed, because the program on a host is replaced whenever it differs
    #[arg(short = 't', long, visible_alias = "thin")]
    regen_thin: bool,
    #[command(flatten)]
    hosts: HostOptions,
    #[command(flatten)]
    call: CallOptions,
    #[command(flatten)]
    common: CommonOptions,
}

/// Runs `salt-ssh`. `matches` is the result of parsing the command line `words`.
///
/// Returns the exit code: 0 if all hosts succeeded, 1 if the function or the login failed on one,
/// and 3 if a result is unknown.
///
/// Fails if the arguments, the settings or the roster are invalid, if no host matches, or if the
/// output cannot be written.
pub async fn run(
    matches: &ArgMatches,
    words: &[OsString],
    entropy: Arc<dyn Entropy>,
) -> Result<u8, CliError> {
    let usage = |error: clap::Error| CliError::Usage(error.to_string());
    let mut arguments = Arguments::from_arg_matches(matches).map_err(usage)?;
    let saltfile = arguments.hosts.saltfile.as_deref();
    let settings = SaltSettings::load(saltfile, arguments.common.config_dir.as_deref())?;

    let defaults = saltfile_flags(&settings, matches);
    if !defaults.is_empty() {
        arguments = parse_with_defaults(words, defaults)?;
    }

    let log_file =
        arguments.common.open_log_file().map_err(|error| CliError::Usage(error.to_string()))?;
    let result = if arguments.list_hosts {
        list_hosts(&arguments, &settings)
    } else {
        run_on_hosts(&arguments, settings, entropy).await
    };
    if let (Err(error), Some(log_file)) = (&result, log_file) {
        log_file.record_error(&SystemClock::new(), &error.to_string());
    }
    result
}

/// Returns the output options that the Saltfile sets and the command line does not, as flags.
fn saltfile_flags(settings: &SaltSettings, matches: &ArgMatches) -> Vec<OsString> {
    let options = settings.output_options();
    if options.is_empty() {
        return Vec::new();
    }

    let mut flags = Vec::new();
    for argument in SaltCommand::SaltSsh.command().get_arguments() {
        let Some(long) = argument.get_long() else { continue };
        let Some(value) = options.get(long).filter(|value| !value.is_null()) else { continue };
        if matches.value_source(argument.get_id().as_str()) == Some(ValueSource::CommandLine) {
            continue;
        }

        match value.as_bool().filter(|_| !argument.get_action().takes_values()) {
            Some(is_on) => flags.extend(is_on.then(|| format!("--{long}"))),
            None => {
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                flags.push(format!("--{long}={text}"));
            }
        }
    }
    flags.into_iter().map(OsString::from).collect()
}

/// Parses the command line `words` again, with `defaults` in front of its arguments.
fn parse_with_defaults(words: &[OsString], defaults: Vec<OsString>) -> Result<Arguments, CliError> {
    let all = words.iter().take(1).chain(&defaults).chain(words.iter().skip(1));
    let matches = SaltCommand::SaltSsh.command().try_get_matches_from(all);
    matches.and_then(|matches| Arguments::from_arg_matches(&matches)).map_err(|error| {
        let text = error.to_string();
        let reason = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
        CliError::Usage(format!("an output option in the Saltfile is invalid: {reason}"))
    })
}

/// Prints the hosts of the roster under the name of its file, as Salt does.
fn list_hosts(arguments: &Arguments, settings: &SaltSettings) -> Result<u8, CliError> {
    let roster = arguments.hosts.read_roster(settings)?;
    let Some(path) = roster.path() else {
        let message = "there is no roster to list; name one with --roster-file";
        return Err(CliError::Usage(message.into()));
    };

    let listing = Map::from_iter([(path.display().to_string(), roster.addresses().into())]);
    let text = arguments.common.form().value(&listing.into());
    super::screen(&arguments.common)?.write_data(&text)?;
    Ok(0)
}

/// Runs the function or the shell command, prints the results and returns the exit code.
async fn run_on_hosts(
    arguments: &Arguments,
    settings: SaltSettings,
    entropy: Arc<dyn Entropy>,
) -> Result<u8, CliError> {
    let function = arguments.function.as_deref().unwrap_or_default();
    let mut action =
        Action::parse(SALT_WORDS, function, &arguments.arguments, arguments.raw, &arguments.hosts)?;
    let target = arguments.expression.as_deref().unwrap_or_default();
    let selection = arguments.hosts.select(target, settings)?;

    let mut screen = super::screen(&arguments.common)?;
    if arguments.verbose {
        let ids: Vec<&str> = selection.hosts.iter().map(|host| host.id.as_str()).collect();
        screen.note(&format!("Executing {function} on {}", ids.join(", ")))?;
    }

    // Here `--config-dir` holds Salt's files, so only environment variables can select a cluster.
    let connect = || super::parse_globals(Vec::new())?.client(entropy);
    if let Some(code) = action.act_as_operator(connect, screen.for_messages()).await? {
        return Ok(code);
    }

    // JSON output must be a single document, so it implies `--static`.
    let at_end = arguments.at_end || arguments.common.is_json();
    let form = arguments.common.form().for_function(action.function());
    let entry = |id: &MinionId, reply: &Reply| {
        form.entry(id.as_str(), &salt_value(function, reply), !reply.is_success())
    };
    let show = |id: &MinionId, reply: &Reply| {
        if at_end { Ok(()) } else { screen.write_data(&entry(id, reply)) }
    };
    let replies = action.run(selection, &arguments.call, show).await?;

    if at_end {
        // Only an entry that is known to have failed is shown as the errors of a state run.
        let results = replies.by_host.iter();
        let text: String = if form.states.is_some() {
            results.map(|(id, reply)| entry(id, reply)).collect()
        } else {
            let values = results.map(|(id, reply)| (id.to_string(), salt_value(function, reply)));
            form.value(&values.collect::<Value>())
        };
        screen.write_data(&text)?;
    }

    let code = replies.conclude(&mut screen)?;
    Ok(if matches!(code, 1 | EXIT_MISSING) { super::EXIT_HOST_FAILED } else { code })
}

/// Returns a host's result of `function` in Salt's shape. There, the error of a function that runs
/// on the host is a mapping with the output of the failed `salt-call`.
fn salt_value(function: &str, reply: &Reply) -> Value {
    let value = reply.value().into_owned();
    let Reply::Returned(outcome) = reply else { return value };
    let is_wrapped = function.split('.').next().is_some_and(|name| WRAPPED_MODULES.contains(&name));
    let Some(message) = value.as_str().filter(|_| !outcome.success && !is_wrapped) else {
        return value;
    };

    // The function is named only once.
    let stderr = if message.contains(function) {
        message.to_owned()
    } else {
        format!("Error running '{function}': {message}")
    };
    json!({
        "stdout": "",
        "stderr": stderr,
        "retcode": outcome.retcode,
        "parsed": null,
        "_error": "The command resulted in a non-zero exit code",
    })
}
