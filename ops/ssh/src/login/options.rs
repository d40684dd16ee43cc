//! Turns a roster's entry into the arguments of `ssh`. No argument contains a password.

use crate::roster::{Host, HostKeys};
use std::ffi::OsString;

/// The options that every login gets, unless the roster's `ssh_options` say otherwise.
const DEFAULTS: [&str; 8] = [
    // Prompts go to our own askpass program, and the one for a host key shows its fingerprint.
    "BatchMode=no",
    "NumberOfPasswordPrompts=1",
    // This level hides the server's banner, and keeps the reason for a failure.
    "LogLevel=ERROR",
    // A command in `~/.ssh/config` is meant for interactive sessions.
    "RemoteCommand=none",
    // So is forwarding, which would give the host the caller's keys and display.
    "ForwardAgent=no",
    "ForwardX11=no",
    // A dead link ends `ssh` after a minute.
    "ServerAliveInterval=15",
    "ServerAliveCountMax=4",
];

/// Returns the arguments with which `ssh` runs `command` on `host`, with or without a `terminal`.
pub(super) fn arguments(host: &Host, command: &str, terminal: bool) -> Vec<OsString> {
    // With a terminal, `ssh` would otherwise look for its escape character in the data.
    let flags: &[&str] = if terminal { &["-tt", "-e", "none"] } else { &["-T"] };
    let mut arguments: Vec<OsString> = flags.iter().copied().map(OsString::from).collect();
    if let Some(file) = &host.ssh_config_file {
        arguments.extend(["-F".into(), file.into()]);
    }
    if let Some(user) = &host.user {
        arguments.extend(["-l".into(), user.into()]);
    }
    if let Some(port) = host.port {
        arguments.extend(["-p".into(), port.to_string().into()]);
    }
    if let Some(key) = &host.priv_key {
        arguments.extend(["-i".into(), key.into()]);
    }

    // The first value of an option wins.
    for option in host.ssh_options.iter().cloned().chain(own_options(host)) {
        arguments.extend(["-o".into(), option.into()]);
    }

    arguments.extend(["--".into(), host.host.as_str().into(), command.into()]);
    arguments
}

/// Returns the options that follow from the other keys of the roster, and the defaults.
fn own_options(host: &Host) -> Vec<String> {
    let host_keys = match host.host_keys {
        HostKeys::Known => "ask",
        HostKeys::AcceptNew => "accept-new",
    };
    let passwords = if host.passwd.is_some() { "yes" } else { "no" };

    let mut options = vec![
        format!("StrictHostKeyChecking={host_keys}"),
        format!("ConnectTimeout={}", host.timeout.as_secs().max(1)),
        format!("PasswordAuthentication={passwords}"),
        format!("KbdInteractiveAuthentication={passwords}"),
    ];
    if host.identities_only {
        options.push("IdentitiesOnly=yes".into());
    }

    // The forwarded ports of `~/.ssh/config` are meant for interactive sessions too. The option
    // that clears them would also clear those of the roster.
    if !host.ssh_options.iter().any(|option| forwards_port(option)) {
        options.push("ClearAllForwardings=yes".into());
    }

    options.extend(DEFAULTS.map(String::from));
    options
}

/// Returns whether `option` forwards a port or a tunnel device.
fn forwards_port(option: &str) -> bool {
    let option = option.trim_start().to_ascii_lowercase();
    let names = ["localforward", "remoteforward", "dynamicforward", "tunnel"];
    names.iter().any(|name| option.starts_with(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roster::Password;

    fn host() -> Host {
        Host::new("web-1".parse().unwrap(), "192.0.2.1")
    }

    fn line(host: &Host) -> String {
        arguments(host, "true", false).join(std::ffi::OsStr::new(" ")).into_string().unwrap()
    }

    #[test]
    fn the_host_follows_two_dashes_and_no_argument_holds_a_password() {
        let mut host = host();
        host.passwd = Some(Password::new("hunter2"));
        host.priv_passwd = Some(Password::new("hunter3"));

        let line = line(&host);

        assert!(line.ends_with(" -- 192.0.2.1 true"), "{line}");
        assert!(!line.contains("hunter"), "{line}");
    }

    #[test]
    fn the_options_of_the_roster_precede_the_defaults() {
        let mut host = host();
        host.ssh_options = vec!["ServerAliveInterval=5".into()];

        let line = line(&host);

        assert!(line.starts_with("-T -o ServerAliveInterval=5 -o "), "{line}");
    }

    #[test]
    fn forwarded_ports_are_cleared_unless_the_roster_asks_for_one() {
        let mut host = host();
        assert!(line(&host).contains("ClearAllForwardings=yes"));

        host.ssh_options = vec!["RemoteForward=8080 127.0.0.1:80".into()];
        assert!(!line(&host).contains("ClearAllForwardings"));
    }

    #[test]
    fn a_terminal_has_no_escape_character() {
        assert_eq!(arguments(&host(), "true", true)[..3], ["-tt", "-e", "none"]);
    }
}
