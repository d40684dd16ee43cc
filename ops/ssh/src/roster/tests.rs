//! Tests of reading rosters and selecting hosts.

use super::*;
use saltern_system::clock::{SystemClock, SystemEntropy};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Reads the flat roster `text`, beside which lies the file `webs.yaml`.
fn flat(text: &str) -> Result<Roster, RosterError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("roster");
    std::fs::write(&path, text).unwrap();
    std::fs::write(dir.path().join("webs.yaml"), "[web-1, web-2]").unwrap();
    let settings = FlatSettings { gpg_keydir: dir.path().join("keys"), ..FlatSettings::default() };
    Roster::flat(&path, settings, Arc::new(SystemClock::new()), Arc::new(SystemEntropy))
}

fn select(text: &str, target: &str) -> Result<Vec<Host>, RosterError> {
    flat(text)?.select(&Target::glob(target), &Defaults::default())
}

fn ids(hosts: &[Host]) -> Vec<&str> {
    hosts.iter().map(|host| host.id.as_str()).collect()
}

#[test]
fn every_key_of_a_flat_roster_reaches_the_host() {
    let text = r#"
db:
  host: 192.0.2.7
  user: deploy
  port: '2222'
  priv: keys/db
  passwd: 1234
  priv_passwd: open sesame
  sudo: True
  sudo_user: postgres
  timeout: 5
  identities_only: True
  ssh_options:
    - ProxyCommand="ssh -W %h:%p gate"
    - ProxyJump gate
  keepalive_interval: 7
  thin_dir: /opt/my dir
  minion_opts: {failhard: True}
  grains: {role: db}
  tty: True
  disable_wipe: True
  winrm: False
  mine_functions: {test.arg: [a]}
  ssh_pre_flight: /srv/prepare
  ssh_pre_flight_args: one 'two words'
  ssh_pre_hook: . /etc/profile
  set_path: $PATH:/opt/bin
  cmd_umask: 18
"#;

    let hosts = select(text, "db").unwrap();

    let options = ["ProxyCommand=ssh -W %h:%p gate", "ProxyJump gate", "ServerAliveInterval=7"];
    let expected = Host {
        user: Some("deploy".into()),
        port: Some(2222),
        priv_key: Some("keys/db".into()),
        passwd: Some(Password::new("1234")),
        priv_passwd: Some(Password::new("open sesame")),
        sudo: true,
        tty: true,
        disable_wipe: true,
        sudo_user: Some("postgres".into()),
        timeout: Duration::from_secs(5),
        identities_only: true,
        ssh_options: options.map(String::from).into(),
        thin_dir: Some("/opt/my dir".into()),
        minion_opts: json!({"failhard": true}).as_object().unwrap().clone(),
        grains: json!({"role": "db"}).as_object().unwrap().clone(),
        mine_functions: json!({"test.arg": ["a"]}),
        pre_flight: Some("/srv/prepare".into()),
        pre_flight_args: vec!["one".into(), "two words".into()],
        pre_hook: Some(". /etc/profile".into()),
        set_path: Some("$PATH:/opt/bin".into()),
        cmd_umask: Some(0o022),
        ..Host::new(MinionId::new("db").unwrap(), "192.0.2.7")
    };
    assert_eq!(hosts, [expected]);
    assert!(!format!("{hosts:?}").contains("sesame"));
}

#[test]
fn a_roster_is_a_template_that_can_import_files() {
    let text = "{% import_yaml 'webs.yaml' as webs %}\n\
                {% for web in webs %}\n{{ web }}: 192.0.2.{{ loop.index }}\n{% endfor %}\ndb:\n";

    let hosts = select(text, "*").unwrap();

    let addresses: Vec<&str> = hosts.iter().map(|host| host.host.as_str()).collect();
    assert_eq!(ids(&hosts), ["web-1", "web-2", "db"]);
    assert_eq!(addresses, ["192.0.2.1", "192.0.2.2", "db"]);
    assert_eq!(hosts[0].user.as_deref(), Some("root"));
}

#[test]
fn targets_select_by_glob_list_and_regular_expression() {
    let roster = flat("web-1: a\nweb-2: b\ndb: c\nwindows: {winrm: True}\n").unwrap();
    let select = |kind, text| roster.select(&Target::new(kind, text), &Defaults::default());

    assert_eq!(ids(&select(TargetKind::Glob, "web-*").unwrap()), ["web-1", "web-2"]);
    assert_eq!(ids(&select(TargetKind::List, "db,web-2 db").unwrap()), ["db", "web-2"]);
    assert_eq!(ids(&select(TargetKind::Regex, "d|.*1").unwrap()), ["web-1", "db"]);
    assert!(matches!(select(TargetKind::Regex, "("), Err(RosterError::Target(_))));
    for (kind, text) in [
        (TargetKind::Glob, "mail-*"),
        (TargetKind::Glob, "localhost"),
        (TargetKind::List, "db,web-3"),
    ] {
        assert!(matches!(select(kind, text), Err(RosterError::NoMatch { .. })), "{text}");
    }
}

#[test]
fn a_target_with_a_user_needs_no_roster() {
    let select = |text| Roster::default().select(&Target::glob(text), &Defaults::default());

    let host = select("deploy@2001:db8::1").unwrap().remove(0);

    assert_eq!(host.id.as_str(), "2001-db8--1");
    assert_eq!(host.host, "2001:db8::1");
    assert_eq!(host.user.as_deref(), Some("deploy"));
    assert_eq!(select("web-1").unwrap()[0].user.as_deref(), Some("root"));
    assert!(matches!(select("web-*"), Err(RosterError::NoRoster(_))));
    assert!(select("a@web:22").unwrap_err().to_string().contains("Port=NUMBER"));
    for text in ["a@-oProxyCommand=id", "-l@web", "a@$(id)", "a b@web", "a@"] {
        assert!(matches!(select(text), Err(RosterError::Invalid { .. })), "{text}");
    }
}

#[test]
fn a_user_in_the_target_replaces_the_user_of_the_roster() {
    let host = select("db: {host: a, user: b, port: 2}", "c@db").unwrap().remove(0);

    assert_eq!((host.host.as_str(), host.user.as_deref(), host.port), ("a", Some("c"), Some(2)));
}

#[test]
fn the_keys_of_a_host_override_the_defaults() {
    let settings = vec![
        Setting::new("--user", "user", "first"),
        Setting::new("master", "user", "second"),
        Setting::new("master", "sudo_user", "postgres"),
        Setting::new("--ssh-option", "ssh_options", json!(["Port=1"])),
        Setting::new("--disable-keepalive", "keepalive", false),
    ];
    let defaults = Defaults { settings, host_keys: HostKeys::AcceptNew, ..Defaults::default() };
    let roster = flat("a: {user: own, sudo: True, ssh_options: [Port=2]}\nb:\n").unwrap();

    let hosts = roster.select(&Target::glob("*"), &defaults).unwrap();

    assert_eq!(hosts[0].user.as_deref(), Some("own"));
    assert_eq!(hosts[0].sudo_user.as_deref(), Some("postgres"));
    assert_eq!(hosts[0].ssh_options, ["Port=2", "Port=1", "ServerAliveInterval=0"]);
    assert_eq!(hosts[1].user.as_deref(), Some("second"));
    assert_eq!(hosts[1].sudo_user, None);
    assert_eq!(hosts[1].host_keys, HostKeys::AcceptNew);
}

#[test]
fn a_bad_setting_is_refused_with_its_line() {
    for (line, expected) in [
        ("host: -oProxyCommand=id", "invalid host \"-oProxyCommand=id\""),
        ("host: a b", "invalid host"),
        ("host: a;id", "invalid host"),
        ("host: $(id)", "invalid host"),
        ("user: -l", "invalid user"),
        ("user: a`id`", "invalid user"),
        ("sudo_user: a'b", "invalid sudo_user"),
        ("sudo_user: postgres", "has no effect without sudo"),
        ("port: 65536", "a whole number from 1 to 65535"),
        ("sudo: sometimes", "write True or False"),
        ("thin_dir: tmp", "write an absolute path"),
        ("grains: [a]", "must be a mapping"),
        ("passwd: [hunter2]", "must be text"),
        ("passwd: \"hunter2\\n\"", "contains a control character"),
        ("passwd: sdb://vault/hunter2", "are not looked up"),
        ("passwd: !hunter2", "put the password in single quotes"),
        ("passwd: a{{hunter2}}", "put the password in single quotes"),
        ("{passwd:hunter2}", "lacks a space after its colon; add one"),
        ("host: 192.0.2.1:22", "a host cannot have a port"),
        ("winrm: True", "`winrm` is not supported"),
        ("cmd_umask: 512", "a whole number from 0 to 511"),
        ("remote_port_forwards: '80:a:80'", "`remote_port_forwards` is not supported"),
    ] {
        let text = format!("{{% set a = 1 %}}\ngood: a\nbad:\n  {line}\n");

        let message = select(&text, "*").unwrap_err().to_string();

        assert!(message.contains("roster:4: ") && message.contains(expected), "{line}: {message}");
        assert!(!message.contains("hunter2"), "{message}");
    }
}

#[test]
fn a_bad_setting_fails_only_its_host() {
    let roster = flat("good: a\nbad: {winrm: True}\n").unwrap();

    let selected = roster.select_each(&Target::glob("*"), &Defaults::default()).unwrap();

    let results: Vec<_> = selected.iter().map(|(id, host)| (id.as_str(), host.is_ok())).collect();
    assert_eq!(results, [("good", true), ("bad", false)]);
}

#[test]
fn an_unknown_key_is_ignored_with_a_warning() {
    let host = select("web:\n  pasword: hunter2\n", "web").unwrap().remove(0);

    let [warning] = &host.warnings[..] else { panic!("{host:?}") };
    assert!(warning.contains("roster:2: the unknown roster key \"pasword\""), "{warning}");
    assert!(!warning.contains("hunter2"), "{warning}");
}

#[test]
fn a_typed_password_replaces_only_the_configured_one() {
    let defaults = Defaults {
        settings: vec![Setting::new("master", "passwd", "configured")],
        asked_password: Some(Password::new("typed")),
        configured_password: Some(Password::new("configured")),
        ..Defaults::default()
    };

    let hosts = flat("a:\nb: {passwd: own}\n").unwrap().select(&Target::glob("*"), &defaults);

    let passwords: Vec<_> = hosts.unwrap().into_iter().map(|host| host.passwd).collect();
    assert_eq!(passwords, ["typed", "own"].map(|text| Some(Password::new(text))));
}

#[test]
fn a_password_that_cannot_be_decrypted_is_not_taken_for_bad_yaml() {
    let text = "#!yaml|gpg\nweb:\n  passwd: |\n    -----BEGIN PGP MESSAGE-----\n\n    \
                aGVsbG8=\n    -----END PGP MESSAGE-----\n";

    let message = select(text, "web").unwrap_err().to_string();

    assert!(message.contains("check gpg_keydir"), "{message}");
}

#[test]
fn an_error_quotes_no_value_of_an_encrypted_roster() {
    for key in ["host", "user", "port", "sudo", "thin_dir"] {
        let mut roster = flat(&format!("web: {{{key}: open sesame}}")).unwrap();
        roster.has_secrets = true;

        let error = roster.select(&Target::glob("web"), &Defaults::default()).unwrap_err();

        let message = error.to_string();
        assert!(message.contains(&format!("invalid {key};")), "{message}");
    }
}

#[test]
fn a_roster_of_the_wrong_shape_is_refused() {
    for (text, expected) in [
        ("- a\n", "the roster is not a mapping"),
        ("a: b\nc: [d]\n", "roster:2: the entry \"c\" is neither"),
        ("a: b\nc d: e\n", "roster:2: "),
        ("a: b\n-c:\n", "roster:2: invalid host"),
        ("a: b\nc: {{ d }}\n", "roster:2: "),
        ("a: {{ salt['cmd.run']('id') }}\n", "a roster can use only Jinja"),
    ] {
        let message = select(text, "*").unwrap_err().to_string();

        assert!(message.contains(expected), "{text}: {message}");
    }
}

#[test]
fn the_aliases_of_the_ssh_configuration_are_hosts() {
    let home = tempfile::tempdir().unwrap();
    let missing = Roster::ssh_config(None, home.path());
    assert!(matches!(missing, Err(RosterError::Unreadable { .. })));

    let dir = home.path().join(".ssh");
    std::fs::create_dir_all(dir.join("conf.d")).unwrap();
    let text = "Include conf.d/*\n# Host old\nHost web-1 web-* !x # a\n  HostName b\nhost = db\n";
    std::fs::write(dir.join("config"), text).unwrap();
    std::fs::write(dir.join("conf.d/a"), "Host \"gate\" db\nInclude ~/.ssh/config\n").unwrap();
    let select = |file: Option<&Path>| {
        let roster = Roster::ssh_config(file, home.path()).unwrap();
        roster.select(&Target::glob("*"), &Defaults::default()).unwrap()
    };

    let hosts = select(None);

    assert_eq!(ids(&hosts), ["gate", "db", "web-1"]);
    assert_eq!(hosts[2], Host::new(MinionId::new("web-1").unwrap(), "web-1"));
    assert_eq!(select(Some(&dir.join("config")))[0].ssh_config_file, Some(dir.join("config")));
}

#[test]
fn a_key_is_private_however_the_roster_names_it() {
    let text = "a: {priv: keys/a}\nb: {ssh_options: [Port=22, IdentityFile=keys/b]}\n";
    let setting = Setting::new("--ssh-option", "ssh_options", "identityfile \"keys/c d\"");
    let defaults = Defaults { settings: vec![setting], ..Defaults::default() };

    let files = flat(text).unwrap().private_files(&defaults);

    assert_eq!(files[..3], ["keys/a", "keys/b", "keys/c d"].map(PathBuf::from));
}

#[test]
fn the_keys_and_the_included_files_of_the_ssh_configuration_are_private() {
    let home = tempfile::tempdir().unwrap();
    let config = home.path().join("config");
    let included = home.path().join("more");
    std::fs::write(&config, "Include ~/more\n").unwrap();
    std::fs::write(&included, "Host db\n  IdentityFile keys/db\n").unwrap();

    let roster = Roster::ssh_config(Some(&config), home.path()).unwrap();
    let files = roster.private_files(&Defaults::default());

    assert!(files.contains(&PathBuf::from("keys/db")), "{files:?}");
    assert!(files.contains(&included.canonicalize().unwrap()), "{files:?}");
}

#[test]
fn no_spelling_turns_off_the_check_of_host_keys() {
    for option in ["StrictHostKeyChecking=no", " stricthostkeychecking = \"Off\""] {
        let hosts = select(&format!("web: {{ssh_options: ['{option}']}}"), "web").unwrap();

        assert_eq!(hosts[0].ssh_options, ["StrictHostKeyChecking=accept-new"]);
        assert_eq!(hosts[0].host_keys, HostKeys::AcceptNew);
    }
}
