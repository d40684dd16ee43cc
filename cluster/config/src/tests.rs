//! Tests of the error messages for an invalid configuration, and of the defaults and precedence in
//! a valid one.

use super::{BackupPlan, Config, ConfigError, Flags, LogFormat, MasterKeys, Timing};
use saltern_config_loader::{KeySet, parse_file};
use saltern_model::settings::Settings;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Builds a configuration from the text of `master.yaml`, on a host named `M1.Example.org`.
fn load(yaml: &str) -> Result<Config, ConfigError> {
    let keys = parse_file(Path::new("/etc/saltern/master.yaml"), yaml)?;
    Config::from_keys(keys, "M1.Example.org")
}

/// Asserts that `yaml` is refused with exit code 78 (`EX_CONFIG`) and a one-line message, and
/// returns that message.
fn refused(yaml: &str) -> String {
    let error = load(yaml).expect_err(yaml);
    assert_eq!(error.exit_code(), 78, "{yaml}");
    let text = error.to_string();
    assert_eq!(text.lines().count(), 1, "{text}");
    text
}

#[test]
fn an_empty_file_gives_the_defaults() {
    let config = load("# only a comment\n").expect("defaults");
    assert_eq!(config.id, "m1.example.org");
    assert_eq!(config.advertise, "M1.Example.org");
    assert_eq!(config.endpoints().session.to_string(), "M1.Example.org:4506");
    assert_eq!(config.bind(config.publish_port).to_string(), "0.0.0.0:4505");
    assert_eq!(
        config.timing,
        Timing { heartbeat_ms: 50, election_ms_min: 200, election_ms_max: 250 }
    );
    assert_eq!(config.api_token_file, PathBuf::from("/var/lib/saltern/master/api.token"));
    assert_eq!(config.seeds, Settings::default());
}

#[test]
fn the_gateway_shares_a_port_number_only_on_another_address() {
    let takeover = "salt_gateway: true\nsalt_gateway_ret_port: 4506\n";
    let own_address = format!("{takeover}salt_gateway_interface: 192.0.2.2\n");
    for yaml in [takeover, &own_address] {
        assert!(refused(yaml).contains("`ret_port` and `salt_gateway_ret_port` are both 4506"));
    }

    for yaml in [format!("{takeover}ret_port: 4606"), format!("{own_address}interface: 192.0.2.1")]
    {
        let gateway = load(&yaml).expect(&yaml).salt_gateway.expect("a gateway");
        assert_eq!((gateway.ret_port, gateway.publish_port), (4506, 4507));
    }

    assert_eq!(load("ret_port: 4508").expect("a free port").salt_gateway, None);
    assert!(refused("salt_gateway_ret_port: 4608").contains("without `salt_gateway`"));
}

#[test]
fn numbers_and_booleans_may_be_quoted() {
    let yaml = "salt_gateway: 'true'\nsalt_gateway_ret_port: \"4608\"\n";
    assert_eq!(load(yaml).expect("valid").salt_gateway.expect("a gateway").ret_port, 4608);
}

#[test]
fn an_integer_beyond_64_bits_is_never_rounded() {
    let digits = "20270108132652847201";

    let options =
        load(&format!("salt_options: {{key: {digits}}}")).expect("valid").pillar.bridge.options;
    assert_eq!(options["key"], digits);

    for yaml in ["salt_api: {saltgui: {key: N}}", "ext_pillar: [{cmd_json: N}]"] {
        let message = refused(&yaml.replace('N', digits));
        assert!(message.contains("put it in quotes"), "{message}");
    }
}

#[test]
fn remote_write_refuses_options_that_it_cannot_obey() {
    let yaml = |options: &str| format!("statistics_remote_write: {{{options}}}\n");
    let config = load(&yaml("url: 'https://a/write', token_file: /t")).expect("valid options");
    assert_eq!(config.remote_write.expect("a receiver").job, "node");

    let error = refused(&yaml("url: 'https://me:hunter2@a/'"));
    assert!(error.contains("in `statistics_remote_write`, `url` must begin with"), "{error}");
    assert!(!error.contains("hunter2"), "{error}");

    for (options, expected) in [
        ("job: ''", "`job` is empty"),
        ("username: me", "`username` and `password_file` belong together"),
        ("username: me, password_file: /p, token_file: /t", "exclude each other"),
        ("key_file: /k", "`cert_file` and `key_file` belong together"),
        ("ca_file: /c", "`ca_file` and `cert_file` need TLS"),
        ("token_file: t", "is relative; begin it with /"),
        ("headers: {Authorization: x}", "is invalid or is set by the master"),
        ("headers: {'@/etc/shadow': x}", "is invalid or is set by the master"),
        ("pasword: x", "pasword"),
    ] {
        let error = refused(&yaml(&format!("url: 'http://a/', {options}")));
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn ldap_and_pam_refuse_options_that_they_cannot_obey() {
    let ldap = |url: &str, options: &str| {
        format!("auth_ldap: {{urls: ['{url}'], base_dn: 'dc=org', {options}}}\n")
    };
    for (url, complete) in [("ldaps://a", "ldaps://a:636"), ("ldap://a/", "ldap://a:389")] {
        let config = load(&ldap(url, "")).expect(url).auth_ldap.expect("a directory");
        assert_eq!(config.urls[0].to_string(), complete);
    }
    for url in ["a", "https://a", "ldap://", "ldap://a/dc=org", "ldaps://[::1]"] {
        assert!(refused(&ldap(url, "")).contains("invalid LDAP URL"), "{url}");
    }

    for (options, expected) in [
        ("insecure_clear_text: true", "excludes `ca_file` and ldaps://"),
        ("timeout_seconds: 0", "use 1 to 20"),
        ("ca_file: ca.pem", "is relative"),
        ("bind_dn: cn=a", "belong together"),
        ("bind_dn: cn=a, bind_password_file: /p, user_bind_dn: '{user}'", "exclude each other"),
        ("user_filter: '(uid={{ username }})'", "it must contain {user}"),
        ("group_filter: '(cn=*)'", "gives all users the same groups"),
        ("no_verify: true", "no_verify"),
    ] {
        let error = refused(&ldap("ldaps://a", options));
        assert!(error.contains(expected), "{error}");
    }

    assert!(refused("auth_ldap: {}").contains("`urls` is missing"));
    assert!(refused("auth_pam: {service: ../passwd}").contains("a file in /etc/pam.d"));
}

#[test]
fn an_oidc_issuer_without_tls_is_refused() {
    let error = refused("auth_oidc: {issuer: 'http://sso.example.org', client_id: saltern}");

    assert!(error.contains("in `auth_oidc`, `issuer` must be an https:// URL"), "{error}");
}

#[test]
fn salt_keys_have_the_same_meaning_as_in_salt() {
    let yaml = "id: m1\n\
                interface: 127.0.0.1\n\
                publish_port: 5505\n\
                ret_port: 5506\n\
                keep_jobs_seconds: 60\n\
                auto_accept: true\n\
                log_level: warning\n\
                log_format: json\n\
                profile: geo\n\
                heartbeat_ms: 400\n\
                connections_per_address_max: 5000\n\
                minions_max: 9000\n";

    let config = load(yaml).expect("a valid configuration");

    assert_eq!(config.endpoints().fanout.to_string(), "127.0.0.1:5505");
    assert_eq!((config.seeds.keep_jobs_seconds, config.seeds.auto_accept), (60, true));
    assert_eq!(
        config.timing,
        Timing { heartbeat_ms: 400, election_ms_min: 1500, election_ms_max: 1900 }
    );
    assert_eq!((config.log_level.directive(), config.log_format), ("warn", LogFormat::Json));
    assert_eq!((config.connections_per_address_max, config.minions_max), (Some(5000), Some(9000)));
}

#[test]
fn the_limit_of_statistics_is_in_bytes() {
    let limit = |yaml| load(yaml).map(|config| config.statistics_bytes_max);

    assert_eq!(limit("id: m1\n").ok(), Some(8 << 30));
    assert_eq!(limit("id: m1\nstatistics_bytes_max: 67108864\n").ok(), Some(64 << 20));
    let error = limit("id: m1\nstatistics_bytes_max: 8192\n").expect_err("in MiB").to_string();
    assert!(error.contains("8192, which is too small; give it in bytes"), "{error}");
}

#[test]
fn tcp_congestion_is_bbr_unless_it_names_another_algorithm() {
    let congestion = |yaml| load(yaml).map(|config| config.tcp_congestion);

    assert_eq!(congestion("id: m1\n").ok(), "bbr".parse().ok());
    assert_eq!(congestion("id: m1\ntcp_congestion: system\n").ok(), "system".parse().ok());
    let error = congestion("id: m1\ntcp_congestion: BBR 2\n").expect_err("no name").to_string();
    assert!(error.contains("invalid congestion control algorithm"), "{error}");
}

#[test]
fn backups_are_scheduled_only_if_backup_dir_is_set() {
    let plan = |dir: &str, seconds, keep| {
        Some(BackupPlan { dir: dir.into(), every: Duration::from_secs(seconds), keep })
    };
    assert_eq!(load("id: m1\n").expect("a valid configuration").backup, None);
    assert_eq!(
        load("id: m1\nbackup_dir: /b\n").expect("a valid configuration").backup,
        plan("/b", 3600, 24)
    );

    let yaml = "id: m1\nbackup_dir: /b\nbackup_every_seconds: 60\nbackup_keep: 3\n";
    assert_eq!(load(yaml).expect("a valid configuration").backup, plan("/b", 60, 3));

    for (yaml, expected) in [
        ("id: m1\nbackup_keep: 3\n", "without `backup_dir`"),
        ("id: m1\nbackup_dir: /b\nbackup_keep: 0\n", "at least 1"),
        ("id: m1\nbackup_dir: /b\nbackup_every_seconds: 0\n", "at least 1"),
    ] {
        let text = refused(yaml);
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn mesh_advertise_overrides_only_the_mesh_address() {
    let mesh = |lines: &str| {
        load(&format!("id: m1\nadvertise: m1.net\n{lines}"))
            .expect("a valid configuration")
            .endpoints()
            .mesh
    };
    assert_eq!(mesh("mesh_port: 5510\n").to_string(), "m1.net:5510");
    assert_eq!(mesh("mesh_advertise: relay.net\nmesh_port: 5510\n").to_string(), "relay.net:5510");
    assert_eq!(mesh("mesh_advertise: 10.0.0.9:6510\n").to_string(), "10.0.0.9:6510");
    assert_eq!(mesh("mesh_advertise: 'fd00::9'\n").to_string(), "[fd00::9]:4510");

    let config = load("id: m1\nadvertise: m1.net\nmesh_advertise: relay.net\n")
        .expect("a valid configuration");
    assert_eq!(config.endpoints().api.to_string(), "m1.net:4511", "the API address is unchanged");
}

#[test]
fn errors_name_file_line_and_remedy_in_one_line() {
    for (yaml, line, expected) in [
        ("id: m1\npublsh_port: 4505\n", 2, "did you mean `publish_port`?"),
        ("reactor_phases: {}\n", 1, "`reactor_phases` defines automations; move it to the file"),
        ("id: m1\n\nwhatever: 1\n", 3, "unknown key `whatever`; move it under `salt_options`"),
        ("interface: localhost\n", 1, "\"localhost\" is not an IP address to listen on"),
        ("id: m1\nadvertise: host:80\n", 2, "must not include a port"),
        ("id: m1\nmesh_advertise: host:0\n", 2, "invalid port 0"),
        ("id: m1\nmesh_advertise: 'a host'\n", 2, "the host is not a valid name"),
        ("id: m1\npublish_port: 70000\n", 2, "invalid port 70000"),
        ("publish_port: 0\n", 1, "invalid port 0"),
        ("id: Not A Name\n", 1, "invalid name"),
        ("profile: moon\n", 1, "moon"),
        ("id: [m1\n", 2, ""),
    ] {
        let text = refused(yaml);
        assert!(text.starts_with("/etc/saltern/master.yaml:"), "{text}");
        assert!(text.contains(&format!("master.yaml:{line}: ")) || expected.is_empty(), "{text}");
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn contradictions_are_refused() {
    for (yaml, expected) in [
        ("publish_port: 4506\n", "`publish_port` and `ret_port` are both 4506"),
        ("advertise: '::'\n", "`advertise` is the wildcard address ::"),
        ("mesh_advertise: '[::]:4510'\n", "set `mesh_advertise` to this master's host name"),
        ("heartbeat_ms: 500\n", "must be at least twice heartbeat_ms"),
    ] {
        let text = refused(yaml);
        assert!(text.starts_with("invalid configuration: ") && text.contains(expected), "{text}");
    }

    // An unusable host name is an error wherever it would serve as a default.
    let error_on_host = |host: &str, yaml: &str| {
        let keys = parse_file(Path::new("/etc/saltern/master.yaml"), yaml).expect("read");
        Config::from_keys(keys, host).expect_err(host).to_string()
    };
    let text = error_on_host("a host", "# nothing\n");
    assert!(
        text.contains("cannot use the host name as this master's id: ")
            && text.contains("set `id`"),
        "{text}"
    );

    let text = error_on_host("a host", "id: m1\n");
    assert!(
        text.contains("cannot advertise this machine's host name to minions and masters: ")
            && text.contains("set `advertise`"),
        "{text}"
    );
}

#[test]
fn precedence_is_flags_then_environment_then_drop_ins_then_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = dir.path().join("master.yaml");

    // Set overlapping keys in the main file, two drop-ins, the environment and the flags.
    fs::write(&config, "id: file\nregion: file\nzone: file\npublish_port: 1001\n")
        .expect("written");
    fs::create_dir(dir.path().join("master.d")).expect("created");
    fs::write(dir.path().join("master.d/20-b.yaml"), "id: b\nregion: b\n").expect("written");
    fs::write(dir.path().join("master.d/10-a.yaml"), "id: a\nregion: a\nzone: a\n")
        .expect("written");
    fs::write(dir.path().join("master.d/README"), "not: yaml: at all").expect("written");

    let environment =
        [("SALTERN_MASTER_ID", "env"), ("SALTERN_MASTER_RET_PORT", "1002"), ("PATH", "/bin")];
    let environment = environment.map(|(name, text)| (name.to_owned(), text.to_owned()));

    let flags = Flags {
        config: Some(config),
        id: Some("flag".into()),
        api_port: Some("1003".into()),
        ..Flags::default()
    };

    let config = Config::load(&flags, environment, "host").expect("a valid configuration");

    assert_eq!(
        (config.id.as_str(), config.region.as_str(), config.zone.as_str()),
        ("flag", "b", "a")
    );
    assert_eq!((config.publish_port, config.ret_port, config.api_port), (1001, 1002, 1003));
}

#[test]
fn errors_name_the_file_variable_or_flag_at_fault() {
    // A missing file is a configuration error, with exit code 78 (`EX_CONFIG`).
    let absent = Flags { config: Some("/nowhere/master.yaml".into()), ..Flags::default() };
    let error = Config::load(&absent, [], "host").expect_err("no such file");
    assert!(error.to_string().starts_with("cannot read /nowhere/master.yaml: "), "{error}");
    assert_eq!(error.exit_code(), 78);

    // An unknown environment variable, then one with an invalid value.
    let dir = tempfile::tempdir().expect("a directory");
    let config = dir.path().join("master.yaml");
    fs::write(&config, "").expect("written");
    let empty_file = Flags { config: Some(config), ..Flags::default() };
    let load_with_variable =
        |name: &str, text: &str| Config::load(&empty_file, [(name.into(), text.into())], "host");
    let error =
        load_with_variable("SALTERN_MASTER_PUBLSH_PORT", "1").expect_err("unknown").to_string();
    assert!(
        error.contains("environment variable SALTERN_MASTER_PUBLSH_PORT")
            && error.contains("publish_port"),
        "{error}"
    );

    let error = load_with_variable("SALTERN_MASTER_PUBLISH_PORT", "many").expect_err("no number");
    assert!(error.to_string().contains("many"), "{error}");
    assert_eq!(error.exit_code(), 78);

    // An invalid flag is a usage error, with exit code 64 (`EX_USAGE`).
    let flags = Flags { mesh_port: Some("99999".into()), ..empty_file.clone() };
    let error = Config::load(&flags, [], "host").expect_err("no port");
    assert_eq!(error.to_string(), "--mesh-port: invalid port 99999; use a port from 1 to 65535");
    assert_eq!(error.exit_code(), 64);

    // A flag of only digits is still valid as a name.
    let flags = Flags { id: Some("7".into()), ..empty_file };
    assert_eq!(Config::load(&flags, [], "host").expect("digits are a name").id, "7");
}

#[test]
fn a_suggested_command_repeats_the_given_flags() {
    let flags = Flags {
        config: Some("/etc/m.yaml".into()),
        data_dir: Some("/srv/m".into()),
        ret_port: Some("4600".into()),
        ..Flags::default()
    };

    let line = "saltern-master rejoin --config /etc/m.yaml --ret-port 4600 --data-dir /srv/m";
    assert_eq!(flags.with_command("rejoin"), line);
    assert_eq!(Flags::default().with_command("run"), "saltern-master run");
}

#[test]
fn all_unsupported_salt_keys_are_reported_with_advice() {
    let read = parse_file::<MasterKeys>(
        Path::new("master.yaml"),
        "worker_threads: 8\nid: m1\npublisher_acl: {}\n",
    );
    let text = read.expect_err("unsupported Salt keys are refused").to_string();
    let expect = [
        "master.yaml:1: `worker_threads` is a Salt option",
        "master.yaml:3: `publisher_acl`",
        "saltern access push",
    ];
    assert!(expect.iter().all(|part| text.contains(part)), "{text}");
}

#[test]
fn every_key_that_is_a_cluster_setting_reaches_the_cluster() {
    let mut checked = 0;
    for key in MasterKeys::keys().map(|key| key.name) {
        let Some(default) = Settings::default().get(key) else { continue };
        let value = if default == "" { "eu".into() } else { default };

        let config = load(&format!("id: m1\n{key}: {value}\n")).expect("valid");

        assert_eq!(config.configured_settings, [(key.to_string(), value)].into());
        checked += 1;
    }
    assert!(checked >= 6, "only {checked} keys are cluster settings");
}

#[test]
fn a_cluster_setting_out_of_range_is_refused_with_its_range() {
    let text = refused("id: m1\nkeepalive_interval_ms: 0\n");
    assert!(text.contains("keepalive_interval_ms: it must be an integer from 100 to"), "{text}");
}

#[test]
fn a_cluster_setting_without_a_key_is_refused_with_its_command() {
    let text = refused("id: m1\npending_keys_max: 5\n");
    assert!(text.contains("saltern config set pending_keys_max VALUE"), "{text}");
}

#[test]
fn explicit_timing_that_equals_a_profile_is_refused() {
    let text = refused("id: m1\nheartbeat_ms: 50\n");
    assert!(
        text.contains("the same values as the profile lan; remove them and set `profile: lan`"),
        "{text}"
    );

    assert!(load("id: m1\nheartbeat_ms: 60\n").expect("valid").has_explicit_timing);
    assert!(!load("id: m1\nprofile: lan\n").expect("valid").has_explicit_timing);
}
