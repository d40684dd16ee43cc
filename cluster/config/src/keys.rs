//! The keys of the master's configuration, as an operator writes them in `master.yaml`.
//!
//! The doc comment and the `key` attribute of each key become its entry in
//! `ops/docs/reference/configuration.md`. The module `resolve` applies the defaults.

use crate::auth::{LdapConfig, PamConfig};
use crate::oidc::OidcConfig;
use crate::pillar::{ExtPillar, Vault};
use crate::remote_write::RemoteWrite;
use crate::salt_api::SaltApiConfig;
use crate::sources::{Backend, Locations, RefType, RemoteEntry, Roots};
use crate::values::{Host, HostAndPort, Interface, LogFormat, LogLevel, Name, Port};
use saltern_config_loader::Schema;
use saltern_config_loader::salt::Role;
use saltern_model::profile::ProfileChoice;
use saltern_model::settings::{ConfiguredSettings, Settings};
use saltern_pubsub::congestion::Congestion;
use saltern_wire::Map;
use saltern_wire::value::deserialize_yaml_value;
use serde::Deserialize;
use serde_json::json;
use std::num::{NonZeroU32, NonZeroU64};
use std::path::{Path, PathBuf};

saltern_config_loader::keys! {
    /// The keys of the master's configuration. A key that the operator has not set is `None`.
    #[derive(Debug, Clone, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct MasterKeys {
        section "Identity" {
            /// The name of this master. It must be unique in the cluster, and consist of 1 to 64
            /// characters of `a-z`, `0-9`, `.`, `_` and `-`.
            #[key(
                Text,
                unset = "The host name, in lower case.",
                example = "m1",
                change = NewMaster
            )]
            id: Name,

            /// The region that this master is in. Minions prefer masters of their own region. A
            /// cluster survives the loss of a region if its voters are spread over three.
            #[key(Text, default = "default", example = "eu", change = Rejoin)]
            region: Name,

            /// The zone that this master is in, such as a data centre. Minions prefer masters of
            /// their own zone to the other masters of their region.
            #[key(Text, default = "default", example = "eu-1", change = Rejoin)]
            zone: Name,
        }

        section "Network" {
            /// The IP address that the master listens on. `0.0.0.0` and `::` stand for all
            /// addresses.
            ///
            /// If `advertise` is not set, a new `interface` also changes the advertised address,
            /// which requires a rejoin.
            #[key(Text, default = "0.0.0.0", example = "192.0.2.1")]
            interface: Interface,

            /// The host name or IP address, without a port, at which minions and other masters are
            /// told to reach this master.
            #[key(
                Text,
                unset = "The value of `interface`, or the host name if `interface` is `0.0.0.0` \
                         or `::`.",
                example = "m1.example.org",
                change = Rejoin
            )]
            advertise: Host,

            /// The address at which other masters reach this master, as `HOST` or `HOST:PORT`. Set
            /// it if their connections go through a relay or a forwarded port.
            #[key(
                Text,
                unset = "The values of `advertise` and `mesh_port`.",
                example = "relay.example.org:6510",
                change = Rejoin
            )]
            mesh_advertise: HostAndPort,

            /// The TCP port on which the master broadcasts jobs to minions.
            #[key(Integer, default = "4505", change = Rejoin)]
            publish_port: Port,

            /// The TCP port on which minions authenticate, fetch files and send their returns.
            #[key(Integer, default = "4506", change = Rejoin)]
            ret_port: Port,

            /// The TCP port on which the master accepts connections from other masters.
            ///
            /// If `mesh_advertise` includes a port, a restart is enough to change this key.
            #[key(Integer, default = "4510", change = Rejoin)]
            mesh_port: Port,

            /// The TCP port of the HTTPS API and the web UI.
            #[key(Integer, default = "4511", change = Rejoin)]
            api_port: Port,

            /// A listener for the clients of Salt's `rest_cherrypy`, such as pepper and SaltGUI.
            /// `host` and `port` are its address (`interface` and 8000 by default). It uses the web
            /// UI's certificate, unless `ssl_crt` and `ssl_key`, or `disable_ssl`, are set.
            /// `clients` lists the allowed clients (all by default). It serves the file `app` at
            /// `app_path`, and the directory `static` at `static_path`. `saltgui` holds the options
            /// of SaltGUI. `cors_origins` lists the other origins whose web pages may call it, such
            /// as `https://gui.example.org` (none by default). `extra_perms` has, for each
            /// provider, entries that a login lists in `perms` without granting them.
            #[key(Mapping, unset = "This master serves no salt-api.", example = "{port: 8000}")]
            salt_api: SaltApiConfig,

            /// The Unix socket on which the master serves the API to local users. Root and the
            /// master's own user need no token there.
            #[key(Path, default = "/run/saltern/master.sock")]
            socket: PathBuf,

            /// The file that holds this master's bootstrap token, which grants admin permissions on
            /// the API. Only the master's user should be able to read it.
            #[key(Path, unset = "`api.token` in `data_dir`.", example = "/etc/saltern/api.token")]
            api_token_file: PathBuf,

            /// A PEM file with your own certificate for the API and the web UI, followed by its
            /// chain. The master reloads it when the file changes. `saltern` and joining masters
            /// still get the certificate from the cluster's CA.
            #[key(
                Path,
                unset = "Browsers get a self-signed certificate, and other clients one from the \
                         cluster's CA.",
                example = "/etc/saltern/tls/fullchain.pem"
            )]
            api_tls_certificate_file: PathBuf,

            /// A PEM file with the private key of `api_tls_certificate_file`, without a password.
            #[key(
                Path,
                unset = "The key is read from `api_tls_certificate_file`.",
                example = "/etc/saltern/tls/key.pem"
            )]
            api_tls_key_file: PathBuf,

            /// The number of minions that this master must be able to serve. The master refuses to
            /// start if the system's limits are too low for that number.
            #[key(Integer, unset = "As many as the limit on open files allows.", example = "10000")]
            minions_max: u64,

            /// The maximum number of connections from one IP address, on each of `publish_port` and
            /// `ret_port`. Raise it if many minions connect through one proxy or NAT gateway.
            #[key(Integer, unset = "Three quarters of all connections.", example = "20000")]
            connections_per_address_max: u64,

            /// The TCP congestion control algorithm for the master's connections. `system` leaves
            /// the choice to the kernel.
            #[key(Text, default = "bbr", example = "system")]
            tcp_congestion: Congestion,

            /// Whether the master also accepts minions that have `transport: quic`. They connect
            /// to `publish_port` and `ret_port` over UDP.
            #[key(Boolean, default = "false")]
            quic: bool,
        }

        section "Stock minions" {
            /// Whether the master serves stock minions, which run Salt's own `salt-minion`. The
            /// ports open once `saltern cluster gateway init` or `saltern migrate import` has given
            /// the cluster a gateway key.
            ///
            /// With the gateway, the master needs six file descriptors per minion instead of two.
            #[key(Boolean, default = "false")]
            salt_gateway: bool,

            /// The IP address on which the master listens for stock minions.
            #[key(Text, unset = "The value of `interface`.", example = "192.0.2.10")]
            salt_gateway_interface: Interface,

            /// The TCP port on which stock minions sign in, fetch files and send their returns. It
            /// is `master_port` in their configuration.
            ///
            /// To take the place of a Salt master, set it to 4506. `ret_port` then needs another
            /// number, unless the two ports are on different addresses.
            #[key(Integer, default = "4508")]
            salt_gateway_ret_port: Port,

            /// The TCP port on which stock minions receive jobs. They learn it when they sign in.
            ///
            /// To take the place of a Salt master, set it to 4505. `publish_port` then needs
            /// another number, unless the two ports are on different addresses.
            #[key(Integer, default = "4507")]
            salt_gateway_publish_port: Port,
        }

        section "Signing in" {
            /// The LDAP directory against which users sign in. `urls` lists its servers, and
            /// `base_dn` is the subtree that holds the users. Give all masters the same value.
            /// [Identity providers](identity-providers.md#ldap) lists all options.
            #[key(
                Mapping,
                unset = "Users cannot sign in with LDAP.",
                example = "{urls: ['ldaps://ldap.example.org'], base_dn: 'dc=example,dc=org'}"
            )]
            auth_ldap: LdapConfig,

            /// Lets the users of this master's host sign in with their passwords. `service` is the
            /// PAM service (`saltern` by default), and `socket` is the socket of saslauthd
            /// (`/run/saltern-pam/mux` by default). See [Sign in with PAM](../how-to/pam.md).
            #[key(
                Mapping,
                unset = "Users cannot sign in with PAM.",
                example = "{service: saltern}"
            )]
            auth_pam: PamConfig,

            /// An OpenID Connect provider for the web UI and `saltern login`. Give all masters the
            /// same value. `issuer` and `client_id` are required. `client_secret_file` holds the
            /// client's secret, and `ca_file` the provider's CA. `scopes` defaults to
            /// `[openid, profile, email]`, `user_claim` to `sub`, and `groups_claim` to `groups`.
            /// The master needs the program `curl`.
            #[key(
                Mapping,
                unset = "There is no single sign-on.",
                example = "{issuer: 'https://sso.example.org', client_id: saltern}"
            )]
            auth_oidc: OidcConfig,
        }

        section "Logging" {
            /// The least severe messages that are logged: `error`, `warning`, `info`, `debug` or
            /// `trace`. The log goes to standard error.
            #[key(Text, default = "info")]
            log_level: LogLevel,

            /// The format of the log: `text`, or `json` for one JSON object per line.
            #[key(Text, default = "text")]
            log_format: LogFormat,

            /// A file to which the master appends every entry of the audit log, as one JSON object
            /// per line. The file may be rotated by renaming it.
            #[key(
                Path,
                unset = "The audit log is not copied to a file.",
                example = "/var/log/saltern/audit.log"
            )]
            audit_file: PathBuf,

            /// The datagram socket of a syslog daemon to which the master sends every entry of the
            /// audit log.
            #[key(Path, unset = "The audit log is not copied to syslog.", example = "/dev/log")]
            audit_syslog: PathBuf,
        }

        section "Storage and backups" {
            /// The directory that holds the master's keys, its Raft log and its copy of the
            /// cluster's data.
            ///
            /// To change this key, stop the master and move the directory first.
            #[key(Path, default = "/var/lib/saltern/master")]
            data_dir: PathBuf,

            /// The space to keep free on the file system of `data_dir`, in MiB. As this reserve
            /// shrinks, the master refuses more and more kinds of writes.
            #[key(
                Integer,
                unset = "5 % of the file system, but at least 64 and at most 256 MiB.",
                example = "1024"
            )]
            disk_reserve_mib: u64,

            /// The disk space that the statistics of hosts may take on this master, in bytes. Above
            /// it, the oldest statistics are deleted first. The default is 8 GiB, and the minimum
            /// is 64 MiB.
            #[key(Integer, default = "8589934592")]
            statistics_bytes_max: u64,

            /// A server to which the statistics of hosts are sent by Prometheus remote write. Give
            /// all masters the same value. `url` is required, and `job` is the label of that name
            /// (`node` by default). To log in, set `token_file`, or `username` and `password_file`.
            /// `headers` adds HTTP headers. `ca_file`, `cert_file` and `key_file` are PEM files for
            /// TLS. The master needs the program `curl`.
            #[key(
                Mapping,
                unset = "The statistics are sent nowhere.",
                example = "{url: 'http://prometheus.example.org:9090/api/v1/write'}"
            )]
            statistics_remote_write: RemoteWrite,

            /// The directory in which this master saves scheduled backups. Under systemd, any
            /// directory other than `/var/backups/saltern` needs a `ReadWritePaths=` line.
            #[key(
                Path,
                unset = "This master makes no scheduled backups.",
                example = "/var/backups/saltern"
            )]
            backup_dir: PathBuf,

            /// The time between two scheduled backups, in seconds. Requires `backup_dir`.
            #[key(Integer, default = "3600")]
            backup_every_seconds: u64,

            /// The number of scheduled backups to keep. Older ones are deleted. Requires
            /// `backup_dir`.
            #[key(Integer, default = "24")]
            backup_keep: u32,
        }

        section "Cluster settings" {
            /// Whether the keys of new minions are accepted without an operator. Use it only for
            /// test clusters. This is a cluster setting, but `false` is applied at every start, and
            /// removing `auto_accept: true` turns the setting off.
            #[key(Boolean, default = "false", change = ClusterSetting)]
            auto_accept: bool,

            /// Whether a minion may delete its own key with `saltutil.revoke_auth`. This is a
            /// cluster setting.
            #[key(Boolean, default = "true", change = ClusterSetting)]
            allow_minion_key_revoke: bool,

            /// How long minions may still accept a job that was submitted without `--queue`, in
            /// milliseconds. This is a cluster setting.
            #[key(Integer, default = "60000", change = ClusterSetting)]
            job_ttl_ms: u64,

            /// How long a job and its returns are kept after the job has ended, in seconds. This is
            /// a cluster setting.
            #[key(Integer, default = "86400", change = ClusterSetting)]
            keep_jobs_seconds: u64,

            /// Named targets, for `-N`, `N@` and top files. This is a cluster setting.
            #[key(
                Mapping,
                default = "{}",
                example = "{web: 'G@role:web'}",
                change = ClusterSetting
            )]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            nodegroups: Map,

            /// The time between two keepalives that a master sends to its minions, in milliseconds.
            /// This is a cluster setting.
            #[key(Integer, default = "5000", change = ClusterSetting)]
            keepalive_interval_ms: u64,

            /// The region whose masters should hold the Raft leadership. This is a cluster setting.
            #[key(Text, unset = "No region is preferred.", example = "eu", change = ClusterSetting)]
            preferred_region: Name,

            /// The Raft timing, chosen by the distance between the masters: `lan`, `metro` or
            /// `geo`. With `auto`, the cluster chooses by the latency that it measures. This is a
            /// cluster setting.
            #[key(Text, default = "auto", example = "geo", change = ClusterSetting)]
            profile: ProfileChoice,
        }

        section "Raft" {
            /// The time between two Raft heartbeats, in milliseconds. A master that sets this key,
            /// `election_ms_min` or `election_ms_max` no longer follows the cluster's `profile`.
            #[key(
                Integer,
                unset = "Set by `profile`: 50 for `lan`, 100 for `metro` and 500 for `geo`.",
                example = "80"
            )]
            heartbeat_ms: u64,

            /// The lower bound of the Raft election timeout, in milliseconds. It must be at least
            /// twice `heartbeat_ms`.
            #[key(
                Integer,
                unset = "Set by `profile`: 200 for `lan`, 400 for `metro` and 1500 for `geo`.",
                example = "300"
            )]
            election_ms_min: u64,

            /// The upper bound of the Raft election timeout, in milliseconds. It must be greater
            /// than `election_ms_min`.
            #[key(
                Integer,
                unset = "Set by `profile`: 250 for `lan`, 600 for `metro` and 1900 for `geo`.",
                example = "500"
            )]
            election_ms_max: u64,

            /// The number of new Raft log entries after which the master takes a snapshot and
            /// compacts its log.
            #[key(Integer, default = "100000")]
            snapshot_entries: u64,

            /// The size of new Raft log entries, in MiB, after which the master takes a snapshot
            /// even if `snapshot_entries` is not reached. A master with little free
            /// disk space uses a lower limit.
            #[key(Integer, default = "256")]
            log_compact_mib: u64,

            /// The number of Raft log entries that are kept when the log is compacted. A master
            /// that was offline briefly catches up from these entries and needs no snapshot.
            #[key(Integer, default = "2000")]
            log_keep_entries: u64,

            /// The maximum size of the entries that `log_keep_entries` keeps, in MiB. A master
            /// with little free disk space keeps less.
            #[key(Integer, default = "64")]
            log_keep_mib: u64,
        }

        section "Files" {
            /// The directories whose files the master watches and publishes, for each environment.
            /// Paths must be absolute. Set this key on one master only.
            #[key(Mapping, default = "{}", example = "{base: [/srv/salt]}")]
            file_roots: Roots,

            /// The directories whose pillar files the master watches and publishes, for each
            /// environment. Paths must be absolute. Set this key on one master only.
            #[key(Mapping, default = "{}", example = "{base: [/srv/pillar]}")]
            pillar_roots: Roots,

            /// The directories whose reaction files the master watches and publishes. Minions
            /// cannot read them. The only environment is `base`. Paths must be absolute. Set this
            /// key on one master only.
            #[key(Mapping, default = "{}", example = "{base: [/srv/reactor]}")]
            reactor_roots: Roots,

            /// Globs of paths in `file_roots`, `pillar_roots` and `reactor_roots` that are not
            /// published.
            #[key(List, default = "[]", example = "['*.swp']")]
            file_ignore_glob: Vec<String>,

            /// Absolute paths outside `file_roots` that symbolic links in `file_roots` may point
            /// to.
            #[key(List, default = "[]", example = "[/srv/formulas]")]
            file_link_targets: Vec<PathBuf>,

            /// Absolute paths outside `pillar_roots` that symbolic links in `pillar_roots` may
            /// point to.
            #[key(List, default = "[]", example = "[/srv/shared]")]
            pillar_link_targets: Vec<PathBuf>,

            /// Absolute paths outside `reactor_roots` that symbolic links in `reactor_roots` may
            /// point to.
            #[key(List, default = "[]", example = "[/srv/shared]")]
            reactor_link_targets: Vec<PathBuf>,

            /// The order of `roots` (the key `file_roots`) and `gitfs` (the key `gitfs_remotes`).
            /// If both have a file, the first one wins.
            #[key(
                List,
                unset = "Both are used, and `roots` comes first.",
                example = "[gitfs, roots]"
            )]
            fileserver_backend: Vec<Backend>,

            /// The size, in MiB, above which the repository of files accepts only small pushes. The
            /// same limit applies to the repository of pillar. Use the same value on every master.
            #[key(Integer, default = "20480")]
            repository_mib: NonZeroU32,

            /// Globs of SLS files that are published without a syntax check.
            #[key(List, default = "[]", example = "['legacy/*']")]
            sls_check_ignore: Vec<String>,
        }

        section "Git remotes" {
            /// The git repositories from which the leader fetches files. Each item is a URL, or a
            /// URL with a list of options as in Salt. Use the same value on every master.
            #[key(List, default = "[]", example = "['https://git.example.org/states.git']")]
            gitfs_remotes: Vec<RemoteEntry>,

            /// The git repositories from which the leader fetches pillar files. Each item is
            /// `BRANCH URL`, optionally with a list of options. The branch `__env__` stands for the
            /// environment that a run selects. Use the same value on every master.
            #[key(List, default = "[]", example = "['main https://git.example.org/pillar.git']")]
            git_pillar: Vec<RemoteEntry>,

            /// The time between two fetches of `gitfs_remotes`, in seconds.
            #[key(Integer, default = "60")]
            gitfs_update_interval: u64,

            /// The branch or tag that becomes the environment `base`. It applies to items of
            /// `gitfs_remotes` without the option `base`.
            #[key(
                Text,
                unset = "`master`, or `main` if there is no such branch.",
                example = "production"
            )]
            gitfs_base: String,

            /// The subdirectory of a repository that is served. It applies to items of
            /// `gitfs_remotes` without the option `root`.
            #[key(Text, unset = "The whole repository is served.", example = "salt")]
            gitfs_root: String,

            /// The path under `salt://` at which the files of a repository appear. It applies to
            /// items of `gitfs_remotes` without the option `mountpoint`.
            #[key(
                Text,
                unset = "The files appear at the top of the environment.",
                example = "vendor"
            )]
            gitfs_mountpoint: String,

            /// Globs or regular expressions of the environments that a repository may serve. They
            /// apply to items of `gitfs_remotes` without the option `saltenv_whitelist`.
            #[key(List, unset = "All environments are served.", example = "[base, 'release-*']")]
            gitfs_saltenv_whitelist: Vec<String>,

            /// Globs or regular expressions of the environments that a repository must not serve.
            /// They apply to items of `gitfs_remotes` without the option `saltenv_blacklist`.
            #[key(List, default = "[]", example = "['wip-*']")]
            gitfs_saltenv_blacklist: Vec<String>,

            /// The kinds of refs that become environments: `branch` and `tag`. `sha` is accepted,
            /// but a commit id serves only the environments whose options name it. It applies to
            /// items of `gitfs_remotes` without the option `ref_types`.
            #[key(List, default = "[branch]", example = "[branch, tag]")]
            gitfs_ref_types: Vec<RefType>,

            /// Whether a repository serves only `base` and the environments that its options name.
            /// It applies to items of `gitfs_remotes` without the option `disable_saltenv_mapping`.
            #[key(Boolean, default = "false")]
            gitfs_disable_saltenv_mapping: bool,

            /// The `ref`, `root` and `mountpoint` of some environments, for all items of
            /// `gitfs_remotes`. The option `saltenv` of an item overrides them.
            #[key(List, default = "[]", example = "[{dev: [{ref: develop}]}]")]
            gitfs_saltenv: Locations,

            /// The branch or tag that serves an environment for which a repository has no branch.
            /// It applies to items of `gitfs_remotes` without the option `fallback`.
            #[key(
                Text,
                unset = "The repository does not serve that environment.",
                example = "main"
            )]
            gitfs_fallback: String,

            /// The user name for HTTPS. It applies to items of `gitfs_remotes` without the option
            /// `user`.
            #[key(Text, unset = "The user is `git`.", example = "deploy")]
            gitfs_user: String,

            /// The name of the secret that holds the password for HTTPS. It applies to items of
            /// `gitfs_remotes` without the option `password_secret`.
            #[key(Text, unset = "No password is sent.", example = "forge/token")]
            gitfs_password_secret: String,

            /// The name of the secret that holds the private key for SSH. It applies to items of
            /// `gitfs_remotes` without the option `privkey_secret`.
            #[key(Text, unset = "No key is offered.", example = "forge/key")]
            gitfs_privkey_secret: String,

            /// Whether a password may be sent over plain HTTP. It applies to items of
            /// `gitfs_remotes` without the option `insecure_auth`.
            #[key(Boolean, default = "false")]
            gitfs_insecure_auth: bool,

            /// Whether the certificate of an HTTPS server is verified. It applies to items of
            /// `gitfs_remotes` without the option `ssl_verify`.
            #[key(Boolean, default = "true")]
            gitfs_ssl_verify: bool,

            /// The proxy for HTTP and HTTPS. It applies to items of `gitfs_remotes` without the
            /// option `proxy`.
            #[key(
                Text,
                unset = "The master's environment variables, such as `https_proxy`, apply.",
                example = "http://proxy.example.org:3128"
            )]
            gitfs_proxy: String,

            /// The time between two fetches of `git_pillar`, in seconds.
            #[key(
                Integer,
                unset = "The value of `gitfs_update_interval` applies.",
                example = "300"
            )]
            git_pillar_update_interval: u64,

            /// The branch of the items of `git_pillar` that are only a URL.
            #[key(Text, unset = "Every item must name its branch.", example = "main")]
            git_pillar_branch: String,

            /// The branch that serves the pillar environment `base`. It applies to items of
            /// `git_pillar` without the option `base`.
            #[key(Text, unset = "`master` or `main`.", example = "production")]
            git_pillar_base: String,

            /// The pillar environment that a branch serves. It applies to items of `git_pillar`
            /// without the option `env`.
            #[key(Text, unset = "The name of the branch decides.", example = "base")]
            git_pillar_env: String,

            /// The subdirectory of a repository that holds the pillar. It applies to items of
            /// `git_pillar` without the option `root`.
            #[key(Text, unset = "The whole repository is used.", example = "pillar")]
            git_pillar_root: String,

            /// Whether a repository of `git_pillar` can use the files of the others in its
            /// environment.
            #[key(Boolean, default = "true")]
            git_pillar_includes: bool,

            /// The branch or tag that serves an environment for which a repository has no branch.
            /// It applies to items of `git_pillar` without the option `fallback`.
            #[key(
                Text,
                unset = "The repository does not serve that environment.",
                example = "main"
            )]
            git_pillar_fallback: String,

            /// The user name for HTTPS. It applies to items of `git_pillar` without the option
            /// `user`.
            #[key(Text, unset = "The user is `git`.", example = "deploy")]
            git_pillar_user: String,

            /// The name of the secret that holds the password for HTTPS. It applies to items of
            /// `git_pillar` without the option `password_secret`.
            #[key(Text, unset = "No password is sent.", example = "forge/token")]
            git_pillar_password_secret: String,

            /// The name of the secret that holds the private key for SSH. It applies to items of
            /// `git_pillar` without the option `privkey_secret`.
            #[key(Text, unset = "No key is offered.", example = "forge/key")]
            git_pillar_privkey_secret: String,

            /// Whether a password may be sent over plain HTTP. It applies to items of `git_pillar`
            /// without the option `insecure_auth`.
            #[key(Boolean, default = "false")]
            git_pillar_insecure_auth: bool,

            /// Whether the certificate of an HTTPS server is verified. It applies to items of
            /// `git_pillar` without the option `ssl_verify`.
            #[key(Boolean, default = "true")]
            git_pillar_ssl_verify: bool,

            /// The proxy for HTTP and HTTPS. It applies to items of `git_pillar` without the option
            /// `proxy`.
            #[key(
                Text,
                unset = "The master's environment variables, such as `https_proxy`, apply.",
                example = "http://proxy.example.org:3128"
            )]
            git_pillar_proxy: String,
        }

        section "Pillar" {
            /// External sources of pillar data, in the order in which they are merged. `cmd_json`,
            /// `cmd_yaml`, `file_tree`, `http_json`, `http_yaml` and `vault` are built in. Other
            /// modules need `extension_modules` or `salt_bridge`. The values of a source are masked
            /// like secrets, unless its entry also has `secret: false`.
            #[key(List, default = "[]", example = "[{cmd_json: /usr/local/bin/inventory}]")]
            ext_pillar: Vec<ExtPillar>,

            /// Whether `ext_pillar` is read before the pillar tree. If so, templates can use the
            /// external data, and the tree's values override it.
            #[key(Boolean, default = "false")]
            ext_pillar_first: bool,

            /// The Vault or OpenBao server for `vault.read_secret`, `sdb://` values and
            /// `ext_pillar`. `url` is its address, and `token_secret` names the `saltern secret`
            /// that holds its token. `access` lists the rules that say which minion may read which
            /// path. `namespace`, `verify` (a file with the server's CA certificate), `role_id`,
            /// `approle_mount`, `token_role` and `limits_ext_pillar` are optional.
            #[key(
                Mapping,
                unset = "No server is configured.",
                example = "{url: 'https://vault.example.org:8200', token_secret: vault/token}"
            )]
            vault: Vault,

            /// The directory with the keys for decrypting pillar with gpg and sops. It must belong
            /// to the master's user.
            #[key(Path, default = "/var/lib/saltern/gpgkeys")]
            gpg_keydir: PathBuf,

            /// Whether pillar templates, reaction files and Python runners may run commands and
            /// read files on the master. If so, every operator who may push pillar, a rule's
            /// `salt://` file or the Python modules of `base` can read the master's keys. So can
            /// an operator with the target `saltern_master` or with every job, who may start an
            /// orchestration or `salt.cmd`, and the author of an orchestration that such an
            /// operator, an admin, a rule or a schedule starts. The key also allows Python
            /// returners, lets templates call the state tree's `_modules`, and lets an admin choose
            /// any path for a returner.
            #[key(Boolean, default = "false")]
            pillar_host_access: bool,

            /// Whether the pillar top files of all environments are merged, as in Salt. With
            /// `false`, only the top file of `base` is used.
            #[key(
                Boolean,
                unset = "Only environments that come entirely from `pillar_roots` or \
                         `git_pillar` have their top files merged.",
                example = "false"
            )]
            pillar_merge_top_files: bool,

            /// Whether top files, templates and `ext_pillar` see the `pillar=` argument of every
            /// operator, as in Salt. Otherwise they see only that of an admin. With `true`, an
            /// operator can influence which pillar a minion gets.
            #[key(Boolean, default = "false")]
            pillar_trust_job_pillar: bool,

            /// Whether `pillarenv` selects the top file of that environment, as in Salt. Otherwise
            /// it only narrows the pillar that the minion gets anyway. With `true`, a minion can
            /// get what any top file assigns to it.
            #[key(Boolean, default = "false")]
            pillar_trust_pillarenv: bool,

            /// Whether minions are told only where their pillar failed to render. With `false` they
            /// also get the cause, which may contain secrets.
            #[key(Boolean, default = "true")]
            pillar_safe_render_error: bool,

            /// The memory limit of each process that renders templates, in MiB. Values below 128
            /// are raised to 128.
            #[key(Integer, default = "512")]
            pillar_memory_mib: NonZeroU32,

            /// The time limit for rendering the pillar templates of one minion, in seconds.
            #[key(Integer, default = "60")]
            pillar_timeout_seconds: NonZeroU32,
        }

        section "Rendering states and pillar" {
            /// The path of the top file in each environment, for states and for pillar. This is a
            /// cluster setting.
            #[key(Text, default = "top.sls", example = "site/top.sls", change = ClusterSetting)]
            state_top: String,

            /// The only environment whose top file a highstate without `saltenv` reads. This is a
            /// cluster setting.
            #[key(
                Text,
                unset = "The top files of all environments are read.",
                example = "base",
                change = ClusterSetting
            )]
            state_top_saltenv: String,

            /// How the top files of states are combined. With `merge`, the top file of `base` may
            /// define any environment, and each other top file only its own, if `base` does not.
            /// With `same`, each top file defines only its own environment. With `merge_all`, all
            /// sections of all top files count. This is a cluster setting.
            #[key(Text, default = "merge", example = "same", change = ClusterSetting)]
            top_file_merging_strategy: String,

            /// The environment whose top file defines the environments that have none, if
            /// `top_file_merging_strategy` is `same`. This is a cluster setting.
            #[key(Text, default = "base", change = ClusterSetting)]
            default_top: String,

            /// The environments whose top files of states are read, in this order. An empty list
            /// means all of them. The pillar of these environments is merged in this order, before
            /// that of the others. This is a cluster setting.
            #[key(List, default = "[]", example = "[base, qa, prod]", change = ClusterSetting)]
            env_order: Vec<String>,

            /// The renderers for a state or pillar file that names none in its first line. This is
            /// a cluster setting.
            #[key(
                Text,
                default = "jinja|yaml",
                example = "jinja|yaml|gpg",
                change = ClusterSetting
            )]
            renderer: String,

            /// The options of Jinja, such as `trim_blocks`, for top files and for the
            /// templates of managed files. This is a cluster setting.
            #[key(
                Mapping,
                default = "{}",
                example = "{trim_blocks: true}",
                change = ClusterSetting
            )]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            jinja_env: Map,

            /// The options of Jinja, such as `trim_blocks`, for state and pillar files other
            /// than top files. This is a cluster setting.
            #[key(
                Mapping,
                default = "{}",
                example = "{trim_blocks: true, lstrip_blocks: true}",
                change = ClusterSetting
            )]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            jinja_sls_env: Map,

            /// Whether `trim_blocks` is on in both `jinja_env` and `jinja_sls_env`. This is a
            /// cluster setting.
            #[key(Boolean, default = "false", change = ClusterSetting)]
            jinja_trim_blocks: bool,

            /// Whether `lstrip_blocks` is on in both `jinja_env` and `jinja_sls_env`. This is a
            /// cluster setting.
            #[key(Boolean, default = "false", change = ClusterSetting)]
            jinja_lstrip_blocks: bool,

            /// Whether states without requisites or `order` run in the order in which they are
            /// written. Otherwise they run in the order of their module, name and function. This is
            /// a cluster setting.
            #[key(Boolean, default = "true", change = ClusterSetting)]
            state_auto_order: bool,

            /// Whether state runs stop at the first state that fails, on every minion. The argument
            /// `failhard` of a run overrides it. This is a cluster setting.
            #[key(Boolean, default = "false", change = ClusterSetting)]
            failhard: bool,

            /// Whether every minion combines consecutive `pkg.installed` states into one call of
            /// the package manager. This is a cluster setting.
            #[key(Boolean, default = "false", change = ClusterSetting)]
            state_aggregate: bool,

            /// Whether every minion sends an event after each state of a run. This is a cluster
            /// setting.
            #[key(Boolean, default = "false", change = ClusterSetting)]
            state_events: bool,

            /// The release of Salt to follow where 3006 and 3008 give conflicting results, such as
            /// in the order of states. `saltern migrate import` sets it. This is a cluster setting.
            #[key(Integer, default = "3008", change = ClusterSetting)]
            salt_compatibility: u64,

            /// Whether the mistakes in states and pillar that Salt tolerates are errors instead of
            /// warnings. This is a cluster setting.
            #[key(Boolean, default = "false", change = ClusterSetting)]
            strict: bool,

            /// The defaults for the flags of `salt` and `salt-run`, under the names that they have
            /// in Salt's configuration. This is a cluster setting.
            #[key(
                Mapping,
                default = "{}",
                example = "{state_output: changes, batch_safe_limit: 100}",
                change = ClusterSetting
            )]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            cli_defaults: Map,

            /// The pillar environment of the minions and jobs that name none. It does not apply if
            /// `pillarenv_from_saltenv` is on. This is a cluster setting.
            #[key(
                Text,
                unset = "The pillar of all environments is merged.",
                example = "prod",
                change = ClusterSetting
            )]
            pillarenv: String,

            /// Whether a run that has a `saltenv` and no `pillarenv` gets the pillar environment of
            /// the same name. This is a cluster setting.
            #[key(Boolean, default = "false", change = ClusterSetting)]
            pillarenv_from_saltenv: bool,

            /// How data from several pillar files and sources is merged: `smart`, `recurse`,
            /// `overwrite` or `none`, as in Salt. This is a cluster setting.
            #[key(Text, default = "smart", change = ClusterSetting)]
            pillar_source_merging_strategy: String,

            /// Whether lists are joined when pillar data is merged. Otherwise the later list
            /// replaces the earlier one. This is a cluster setting.
            #[key(Boolean, default = "false", change = ClusterSetting)]
            pillar_merge_lists: bool,

            /// Whether the values of an included pillar file override those of the file that
            /// includes it. This is a cluster setting.
            #[key(Boolean, default = "false", change = ClusterSetting)]
            pillar_includes_override_sls: bool,

            /// Whether pillar templates may print undefined variables. Otherwise rendering fails.
            /// This is a cluster setting.
            #[key(Boolean, default = "false", change = ClusterSetting)]
            allow_undefined: bool,
        }

        section "Stock Salt" {
            /// Whether the master uses stock Salt, in a Python process, for pillar modules and
            /// functions that are not built in. Your own modules run without it.
            #[key(Boolean, default = "false")]
            salt_bridge: bool,

            /// The Python interpreter. With `salt_bridge`, it needs Salt 3006 or newer.
            #[key(
                Path,
                unset = "`python3`, or with `salt_bridge` the Python of Salt's packages.",
                example = "/opt/saltstack/salt/bin/python3"
            )]
            salt_python: PathBuf,

            /// The time limit for one call into Python, in seconds. The time for which a runner
            /// waits for its jobs does not count.
            #[key(Integer, default = "15")]
            salt_bridge_timeout_seconds: NonZeroU64,

            /// The limit on the resident memory of each Python process, in MiB.
            #[key(Integer, default = "512")]
            salt_bridge_memory_mib: NonZeroU64,

            /// Additional keys of Salt's configuration, for Python modules.
            #[key(Mapping, default = "{}", example = "{mysql.host: db.example.org}")]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            salt_options: Map,

            /// A directory with custom Salt modules, in the subdirectories
            /// `pillar`, `tops`, `modules` and `utils`.
            #[key(
                Path,
                unset = "There is no such directory.",
                example = "/srv/salt-extensions"
            )]
            extension_modules: String,

            /// Salt modules, with their arguments, that add states to a minion's top file. They
            /// need `extension_modules` or `salt_bridge`.
            #[key(Mapping, default = "{}", example = "{ext_nodes: /usr/local/bin/classify}")]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            master_tops: Map,
        }
    }
}

impl MasterKeys {
    /// Returns the cluster-wide settings that this configuration sets, by name.
    pub fn cluster_settings(&self) -> ConfiguredSettings {
        let keys = [
            ("auto_accept", json!(self.auto_accept)),
            ("allow_minion_key_revoke", json!(self.allow_minion_key_revoke)),
            ("job_ttl_ms", json!(self.job_ttl_ms)),
            ("keep_jobs_seconds", json!(self.keep_jobs_seconds)),
            ("keepalive_interval_ms", json!(self.keepalive_interval_ms)),
            ("nodegroups", json!(self.nodegroups)),
            ("preferred_region", json!(self.preferred_region.as_ref().map(|name| &name.0))),
            ("profile", json!(self.profile)),
            ("state_top", json!(self.state_top)),
            ("state_top_saltenv", json!(self.state_top_saltenv)),
            ("top_file_merging_strategy", json!(self.top_file_merging_strategy)),
            ("default_top", json!(self.default_top)),
            ("env_order", json!(self.env_order)),
            ("renderer", json!(self.renderer)),
            ("jinja_env", json!(self.jinja_env)),
            ("jinja_sls_env", json!(self.jinja_sls_env)),
            ("jinja_trim_blocks", json!(self.jinja_trim_blocks)),
            ("jinja_lstrip_blocks", json!(self.jinja_lstrip_blocks)),
            ("state_auto_order", json!(self.state_auto_order)),
            ("failhard", json!(self.failhard)),
            ("state_aggregate", json!(self.state_aggregate)),
            ("state_events", json!(self.state_events)),
            ("salt_compatibility", json!(self.salt_compatibility)),
            ("strict", json!(self.strict)),
            ("cli_defaults", json!(self.cli_defaults)),
            ("pillarenv", json!(self.pillarenv)),
            ("pillarenv_from_saltenv", json!(self.pillarenv_from_saltenv)),
            ("pillar_source_merging_strategy", json!(self.pillar_source_merging_strategy)),
            ("pillar_merge_lists", json!(self.pillar_merge_lists)),
            ("pillar_includes_override_sls", json!(self.pillar_includes_override_sls)),
            ("allow_undefined", json!(self.allow_undefined)),
        ];

        let set_keys = keys.into_iter().filter(|(_, value)| !value.is_null());
        set_keys.map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

impl Schema for MasterKeys {
    const ROLE: Role = Role::Master;
    const DEFAULT_FILE: &'static str = "/etc/saltern/master.yaml";
    const DROP_IN_EXTENSIONS: &'static [&'static str] = &["yaml"];
    const VARIABLE_PREFIX: &'static str = "SALTERN_MASTER_";

    fn drop_in_dir(main_file: &Path) -> PathBuf {
        main_file.with_extension("d")
    }

    fn parse_yaml(text: &str) -> Result<Self, Box<serde_saphyr::Error>> {
        // Like PyYAML, which Salt uses, read 0644 as an octal number and `yes` as true. A template
        // often quotes numbers and booleans.
        let options =
            serde_saphyr::options! { legacy_octal_numbers: true, coerce_quoted_scalars: true };
        Ok(serde_saphyr::from_str_with_options(text, options)?)
    }

    fn explain_unknown_key(key: &str) -> Option<String> {
        if key == "reactor_phases" || key.split('.').next() == Some("returner") {
            return Some(format!(
                "`{key}` defines automations; move it to the file for `saltern automation push`"
            ));
        }

        let is_cluster_setting = Settings::default().get(key).is_some();
        is_cluster_setting.then(|| {
            format!(
                "`{key}` is a cluster setting; remove it here and run `saltern config set {key} \
                 VALUE`"
            )
        })
    }
}
