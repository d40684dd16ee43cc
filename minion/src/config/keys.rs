//! The keys of the minion's configuration, as an operator writes them in `minion.yaml`.
//!
//! The doc comment and the `key` attribute of each key become its entry in
//! `ops/docs/reference/configuration.md`. The module `load` applies the defaults.

use saltern_config_loader::salt::Role;
use saltern_config_loader::{KeySet, Schema};
use saltern_repository::remote::{Backend, Locations, Password, RefType, RemoteEntry};
use saltern_wire::config::list_items;
use saltern_wire::value::{deserialize_yaml_value, from_yaml};
use saltern_wire::{Map, Value};
use serde::Deserialize;
use std::path::{Path, PathBuf};

saltern_config_loader::keys! {
    /// The keys of the minion's configuration. A key that the operator has not set is `None`.
    #[derive(Debug, Clone, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct MinionKeys {
        section "Identity" {
            /// The id of this minion, by which operators accept and target it.
            ///
            /// After you change the id, the minion's key must be accepted under the new id.
            #[key(
                Text,
                unset = "The id that is saved in `data_dir`, or else the host's fully qualified \
                         name.",
                example = "web-1"
            )]
            id: String,

            /// A domain that is appended to the id, even to a configured one, unless the id already
            /// ends in it.
            #[key(Text, unset = "Nothing is appended.", example = "example.org")]
            append_domain: String,

            /// Whether an id that is derived from the host's name is converted to lower case.
            #[key(Boolean, default = "false")]
            minion_id_lowercase: bool,

            /// The domain to remove from an id that is derived from the host's name, or `true` for
            /// any domain.
            #[key(Text, unset = "No domain is removed.", example = "example.org")]
            minion_id_remove_domain: Value,

            /// Whether the id that is saved in `data_dir` has priority over the host's name. With
            /// `false`, a host that is renamed gets a new id, under which its key must be accepted.
            #[key(Boolean, default = "true")]
            minion_id_caching: bool,

            /// Custom grains. They override the grains that the minion detects, but `id` and
            /// `saltern_version` cannot be set. The grains of several files are merged by name.
            #[key(Mapping, default = "{}", example = "{role: web}")]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            grains: Map,

            /// The region that this minion is in. The minion prefers masters with the same
            /// `region`.
            #[key(Text, unset = "The minion prefers no region.", example = "eu")]
            region: String,

            /// The zone that this minion is in. The minion prefers masters with the same `zone` to
            /// the other masters of its region.
            #[key(Text, unset = "The minion prefers no zone.", example = "eu-1")]
            zone: String,

            /// A token from `saltern key enrolment token`, which gets this minion's key accepted
            /// without an operator.
            #[key(Text, unset = "No token is sent.", example = "sle_...")]
            enrolment_token: String,

            /// The names of at most seven grains whose values can get this minion's key accepted.
            /// Operators allow values with `saltern key enrolment autosign`.
            #[key(TextOrList, default = "[]", example = "[uuid]")]
            autosign_grains: OneOrMany,

            /// The names of the grains that the event `salt/minion/<id>/start` carries in its field
            /// `grains`.
            #[key(TextOrList, default = "[]", example = "[os, role]")]
            start_event_grains: OneOrMany,
        }

        section "Connection to the masters" {
            /// The addresses of one or more masters, as `HOST` or `HOST:PORT`. The port is 4506
            /// unless it is given. The minion learns the remaining masters from the first one that
            /// it reaches.
            #[key(
                TextOrList,
                unset = "None. `saltern-minion run` requires this key.",
                example = "[m1.example.org, m2.example.org]"
            )]
            master: OneOrMany,

            /// The SHA-256 fingerprint of the cluster's CA, as shown by `saltern cluster status`.
            /// The minion trusts only masters of that cluster.
            #[key(
                Text,
                unset = "None. `saltern-minion run` requires this key.",
                example = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08"
            )]
            ca_fingerprint: String,

            /// The port on which this minion receives broadcasts from masters. Set it if that port
            /// is forwarded under another number. Give one port for all masters, or a mapping from
            /// addresses in `master` to ports.
            #[key(
                PortOrMapping,
                unset = "The port that each master announces.",
                example = "{'gw.example.org:14506': 14505}"
            )]
            publish_port: Value,

            /// Whether the minion keeps a standby connection to a second master, so that it can
            /// fail over quickly.
            #[key(Boolean, default = "true")]
            standby: bool,

            /// The longest delay between connecting to a master and opening the standby connection,
            /// in milliseconds. The delay is random, so that many minions do not connect at once.
            #[key(Integer, default = "10000")]
            standby_delay_ms_max: u64,

            /// The time limit for connecting to a master, in milliseconds.
            #[key(Integer, default = "5000")]
            dial_timeout_ms: u64,

            /// The time between two routine pings in each session, in milliseconds, from 10 to
            /// 120000. It must be shorter than the idle timeout of any proxy on the way. A master
            /// disconnects a minion that is silent for 20 seconds longer.
            #[key(Integer, default = "45000")]
            ping_interval_ms: u64,

            /// How long the minion waits for the answer to a ping before it considers a silent
            /// master offline, in milliseconds. A master is silent once its keepalive is late.
            #[key(Integer, default = "3500")]
            ping_timeout_ms: u64,

            /// The longest time that the minion waits for a master's next keepalive, in
            /// milliseconds. It waits for three of the master's keepalive intervals if that is
            /// shorter.
            #[key(Integer, default = "12000")]
            keepalive_silence_ms_max: u64,

            /// The TCP congestion control algorithm for the minion's connections. `system` leaves
            /// the choice to the kernel.
            #[key(Text, default = "bbr", example = "system")]
            tcp_congestion: String,

            /// The protocol for connections to masters: `zeromq` over TCP, or `quic` over UDP. With
            /// QUIC, a session survives a change of the minion's address. The masters need
            /// `quic: true`. If UDP is blocked, the minion uses TCP and reports that.
            #[key(Text, default = "zeromq", example = "quic")]
            transport: String,
        }

        section "Logging" {
            /// The least severe messages that are logged: `error`, `warn`, `info`, `debug` or
            /// `trace`. A filter of the `tracing` library selects levels by module. The log goes to
            /// standard error.
            #[key(Text, default = "info", example = "saltern_minion=debug")]
            log_level: String,

            /// The format of the log: `text`, or `json` for one JSON object per line.
            #[key(Text, default = "text")]
            log_format: String,
        }

        section "Jobs and storage" {
            /// The directory that holds the minion's key, its job journal and its unsent returns.
            /// The path must be absolute.
            ///
            /// To change this key, stop the minion and move the directory first. In an empty
            /// directory, the minion creates a new key.
            #[key(Path, default = "/var/lib/saltern/minion")]
            data_dir: String,

            /// The maximum number of jobs that run at the same time, from 1 to 10000.
            #[key(Integer, default = "256")]
            jobs_running_max: u64,

            /// The number of bytes that are kept of a command's standard output, and of its
            /// standard error, from 1 KiB to 7 MiB.
            #[key(Integer, default = "4194304")]
            output_bytes_max: u64,

            /// The total size of unsent returns, in bytes, above which the minion refuses new jobs.
            /// No return is dropped.
            #[key(Integer, default = "268435456")]
            outbox_bytes_max: u64,

            /// The age of the oldest unsent return, in seconds, above which the minion refuses new
            /// jobs.
            #[key(Integer, default = "604800")]
            outbox_age_seconds_max: u64,

            /// The time for which the journal remembers a finished job after it has expired, in
            /// seconds. A shorter time saves memory on a minion with many jobs, and no job runs
            /// twice because of it. After a jump of the masters' clocks, the minion may then ignore
            /// a queued job as too old.
            #[key(Integer, default = "86400")]
            journal_keep_seconds: u64,

            /// The size of the cache for files that were fetched from masters, in bytes.
            #[key(Integer, default = "2147483648")]
            file_cache_bytes_max: u64,
        }

        section "Mine" {
            /// The functions whose results the minion sends to the mine, with their arguments, as
            /// in Salt. A list of function names is also accepted. `allow_tgt` and `allow_tgt_type`
            /// restrict which minions may read a result. The mappings of several files are merged
            /// by name.
            #[key(Mapping, default = "{}", example = "{network.ip_addrs: [eth0]}")]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            mine_functions: Value,

            /// The time between two updates of the mine, in minutes. With 0, the minion updates it
            /// only when it starts.
            #[key(Integer, default = "60")]
            mine_interval: u64,
        }

        section "Schedules and beacons" {
            /// The functions that the minion runs at set times, by name, as in Salt. An entry hides
            /// the pillar's entry of the same name. The entries of several files are merged by
            /// name.
            #[key(
                Mapping,
                default = "{}",
                example = "{highstate: {function: state.apply, hours: 1, splay: 600}}"
            )]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            schedule: Map,

            /// The beacons that watch the host and send events, by name, as in Salt. An entry hides
            /// the pillar's entry of the same name. The entries of several files are merged by
            /// name.
            #[key(Mapping, default = "{}", example = "{diskusage: [{/: 90%}, {interval: 60}]}")]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            beacons: Map,
        }

        section "Packages" {
            /// Whether the minion reports its installed packages, its pending updates and its need
            /// for a reboot. With `false`, the host's patch status is unknown, and the minion does
            /// not refresh the package index. For a host of `saltern ssh attach`, the default is
            /// `false`.
            #[key(Boolean, default = "true")]
            package_inventory: bool,

            /// Whether the minion refreshes the package index once a day. It never does so in
            /// shadow mode. A host's patch status is unknown once its index is three days old.
            #[key(Boolean, default = "true")]
            package_refresh: bool,
        }

        section "Statistics" {
            /// Whether the minion samples the statistics of its host and sends them to the masters.
            /// With `false`, it also runs no Munin or Nagios plugins, and the beacon `statistic`
            /// fails.
            #[key(Boolean, default = "true")]
            statistics: bool,

            /// The time between two samples, in seconds, from 10 to 1800. A shorter interval shows
            /// shorter peaks, and takes more disk space on every master.
            #[key(Integer, default = "60")]
            statistics_interval: u64,
        }

        section "Sources of statistics" {
            /// The directory whose `*.prom` files are added to the host's statistics, as by
            /// node_exporter's textfile collector. The path must be absolute.
            #[key(
                Path,
                unset = "No text files are read.",
                example = "/var/lib/prometheus/node-exporter"
            )]
            statistics_textfile_dir: String,

            /// The Nagios plugins that run for each sample, by name. An entry is a command line, or
            /// a mapping with `command` and optionally `user` and `group`. The user is `nobody`
            /// unless it is given. The entries of several files are merged by name.
            #[key(
                Mapping,
                default = "{}",
                example = "{ssh: /usr/lib/nagios/plugins/check_ssh localhost}"
            )]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            statistics_nagios_checks: Map,

            /// The directory whose executable files run as Munin plugins for each sample. The path
            /// must be absolute.
            #[key(Path, unset = "No Munin plugins run.", example = "/etc/munin/plugins")]
            statistics_munin_plugin_dir: String,

            /// The directory with the users and the environment variables of Munin plugins, in
            /// Munin's format. It requires `statistics_munin_plugin_dir`.
            #[key(
                Path,
                unset = "Munin's usual directory, `/etc/munin/plugin-conf.d`.",
                example = "/opt/munin/plugin-conf.d"
            )]
            statistics_munin_config_dir: String,

            /// The directory in which Munin plugins keep data between their runs. Their users must
            /// be able to reach it. It requires `statistics_munin_plugin_dir`.
            #[key(
                Path,
                unset = "The directory `/var/lib/saltern-munin`.",
                example = "/var/lib/munin-node/plugin-state"
            )]
            statistics_munin_state_dir: String,

            /// Globs for the block devices that the statistics leave out. The default covers
            /// partitions, and devices that are not disks.
            #[key(
                List,
                default = "['loop*', 'ram*', 'fd[0-9]*', 'sr[0-9]*', '[hsv]d[a-z]*[0-9]', \
                           'xvd[a-z]*[0-9]', 'nvme*p[0-9]*', 'mmcblk*p[0-9]*']"
            )]
            statistics_exclude_disks: Vec<String>,

            /// Globs for the network interfaces that the statistics leave out. The default covers
            /// the loopback interface, and those of containers and virtual machines.
            #[key(List, default = "[lo, 'veth*', 'cali*', 'lxc*', 'tap*', 'vnet*', 'ifb*']")]
            statistics_exclude_interfaces: Vec<String>,

            /// Globs for the mount points that the statistics leave out. A `*` also matches `/`.
            #[key(
                List,
                default = "[/dev, '/dev/*', /proc, '/proc/*', /run, '/run/*', /sys, '/sys/*', \
                           '/var/lib/docker/*', '/var/lib/containers/*', '/var/lib/kubelet/*']"
            )]
            statistics_exclude_mount_points: Vec<String>,

            /// Globs for the types of file systems that the statistics leave out.
            #[key(
                List,
                default = "[autofs, binfmt_misc, bpf, cgroup, cgroup2, configfs, debugfs, devpts, \
                           devtmpfs, erofs, fuse.lxcfs, fusectl, hugetlbfs, iso9660, mqueue, nsfs, \
                           overlay, proc, pstore, rpc_pipefs, securityfs, selinuxfs, squashfs, \
                           sysfs, tracefs]"
            )]
            statistics_exclude_filesystem_types: Vec<String>,
        }

        section "States" {
            /// The states to apply whenever the minion starts, once its key is accepted:
            /// `highstate`, `sls` for the files in `sls_list`, or `top` for the top file in
            /// `top_file`.
            #[key(Text, unset = "No states are applied at startup.", example = "highstate")]
            startup_states: String,

            /// The SLS files that `startup_states: sls` applies.
            #[key(TextOrList, default = "[]", example = "[base, monitoring]")]
            sls_list: OneOrMany,

            /// The top file that `startup_states: top` applies.
            #[key(
                Text,
                unset = "None. `startup_states: top` requires this key.",
                example = "boot.sls"
            )]
            top_file: String,

            /// The environment from which states are taken if a job names none.
            #[key(Text, unset = "No environment is preselected.", example = "prod")]
            saltenv: String,

            /// The environment from which pillar is taken if a job names none. Targets by pillar
            /// ignore this key.
            #[key(Text, unset = "No environment is preselected.", example = "prod")]
            pillarenv: String,

            /// Whether a state run stops at the first state that fails. It also stops if the
            /// cluster's setting `failhard` is on.
            #[key(Boolean, default = "false")]
            failhard: bool,

            /// The longest time that a state run may take, unless it is called with `time_limit`.
            /// The running state is then cut off, and the remaining states fail. 0 means no limit.
            #[key(Integer, default = "0")]
            state_time_limit_seconds: u64,

            /// The period that guards the state runs of schedules, rules and `startup_states`,
            /// from 10 to 3600. The host undoes such a run if it cannot make a new connection to a
            /// master for this long. A minion without masters refuses this key.
            #[key(Integer, unset = "These runs are not guarded.", example = "60")]
            state_confirm_within_seconds: u64,

            /// Whether every state run is a dry run, unless it is called with `test=False`. Plans,
            /// `saltern apply --queue` and `startup_states` then apply nothing, and fail.
            #[key(Boolean, default = "false")]
            test: bool,

            /// Whether consecutive `pkg.installed` states are combined into one call of the package
            /// manager. They are also combined if the cluster's setting `state_aggregate` is on.
            #[key(Boolean, default = "false")]
            state_aggregate: bool,

            /// Whether the minion sends an event after each state of a run. It also does if the
            /// cluster's setting `state_events` is on.
            #[key(Boolean, default = "false")]
            state_events: bool,

            /// The release of Salt to follow where 3006 and 3008 give conflicting results, such as
            /// in the order of states. With masters, the cluster's setting applies instead.
            #[key(Integer, default = "3008")]
            salt_compatibility: u64,

            /// Whether the mistakes in states and pillar that Salt tolerates are errors instead of
            /// warnings. They also are if the cluster's setting `strict` is on.
            #[key(Boolean, default = "false")]
            strict: bool,

            /// The execution modules that the minion refuses to run, together with the states of
            /// the same name. Each is the name of a module, such as `cmd`, or of its file in Salt,
            /// such as `cmdmod`.
            #[key(List, default = "[]", example = "[cmd, shadow]")]
            disable_modules: Vec<String>,

            /// The state modules whose states fail on this minion. Each is the name of a module,
            /// such as `pip`, or of its file in Salt, such as `pip_state`.
            #[key(List, default = "[]", example = "[cmd, user]")]
            disable_states: Vec<String>,

            /// The defaults for the flags of `salt-call`, under the names that they have in Salt's
            /// configuration.
            #[key(Mapping, default = "{}", example = "{state_output: changes}")]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            cli_defaults: Map,

            /// Whether the next state run performs the owed states: those that `watch`, `listen` or
            /// `onchanges` triggered, but that failed or never ran. With `false`, they are
            /// forgotten, and enabling a running service stands in for its restart, as in Salt.
            #[key(Boolean, default = "true")]
            state_remember_owed: bool,

            /// Whether a highstate sends the masters what its templates have learned from this
            /// host, such as the output of `cmd.run`, for `saltern plan --branch`. With `false`,
            /// the next highstate deletes these answers, and a preview that needs one lists the
            /// host as unknown.
            #[key(Boolean, default = "true")]
            record_template_answers: bool,

            /// The absolute path of a directory that file states treat as `/`, for running several
            /// minions on one machine. Commands, packages and services are not confined to it.
            #[key(
                Path,
                unset = "File states act on the real root directory.",
                example = "/srv/sandbox/web-1"
            )]
            state_root: String,

            /// Named targets for top files and the `match` functions. The cluster's setting
            /// `nodegroups` overrides a group of the same name, except in a local run.
            #[key(Mapping, default = "{}", example = "{web: 'G@role:web'}")]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            nodegroups: Map,

            /// The path of the top file in each environment, for states and for pillar. The
            /// cluster's setting overrides this key, except in a local run.
            #[key(Text, default = "top.sls", example = "site/top.sls")]
            state_top: String,

            /// The only environment whose top file a highstate without `saltenv` reads. The
            /// cluster's setting overrides this key, except in a local run.
            #[key(Text, unset = "The top files of all environments are read.", example = "base")]
            state_top_saltenv: String,

            /// How the top files of states are combined. With `merge`, the top file of `base` may
            /// define any environment, and each other top file only its own, if `base` does not.
            /// With `same`, each top file defines only its own environment. With `merge_all`, all
            /// sections of all top files count. The cluster's setting overrides this key, except in
            /// a local run.
            #[key(Text, default = "merge", example = "same")]
            top_file_merging_strategy: String,

            /// The environment whose top file defines the environments that have none, if
            /// `top_file_merging_strategy` is `same`. The cluster's setting overrides this key,
            /// except in a local run.
            #[key(Text, default = "base")]
            default_top: String,

            /// The environments whose top files of states are read, in this order. An empty list
            /// means all of them. The pillar of these environments is merged in this order, before
            /// that of the others. The cluster's setting overrides this key, except in a local run.
            #[key(List, default = "[]", example = "[base, qa, prod]")]
            env_order: Vec<String>,

            /// The renderers for a state or pillar file that names none in its first line. The
            /// cluster's setting overrides this key, except in a local run.
            #[key(Text, default = "jinja|yaml", example = "jinja|yaml|gpg")]
            renderer: String,

            /// The options of Jinja, such as `trim_blocks`, for top files and for the
            /// templates of managed files. The cluster's setting overrides this key, except in a
            /// local run.
            #[key(Mapping, default = "{}", example = "{trim_blocks: true}")]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            jinja_env: Map,

            /// The options of Jinja, such as `trim_blocks`, for state and pillar files other
            /// than top files. The cluster's setting overrides this key, except in a local run.
            #[key(Mapping, default = "{}", example = "{trim_blocks: true, lstrip_blocks: true}")]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            jinja_sls_env: Map,

            /// Whether `trim_blocks` is on in both `jinja_env` and `jinja_sls_env`. The cluster's
            /// setting overrides this key, except in a local run.
            #[key(Boolean, default = "false")]
            jinja_trim_blocks: bool,

            /// Whether `lstrip_blocks` is on in both `jinja_env` and `jinja_sls_env`. The cluster's
            /// setting overrides this key, except in a local run.
            #[key(Boolean, default = "false")]
            jinja_lstrip_blocks: bool,

            /// Whether states without requisites or `order` run in the order in which they are
            /// written. Otherwise they run in the order of their module, name and function. The
            /// cluster's setting overrides this key, except in a local run.
            #[key(Boolean, default = "true")]
            state_auto_order: bool,

            /// Whether a call that has the argument `saltenv` and no `pillarenv` gets the pillar
            /// environment of the same name. In a local run, this also applies to the key
            /// `saltenv`.
            #[key(Boolean, default = "false")]
            pillarenv_from_saltenv: bool,

            /// Whether templates may print undefined variables. Otherwise rendering fails.
            #[key(Boolean, default = "false")]
            allow_undefined: bool,

            /// Whether `pillar.get` fails for a missing key when the call gives no default.
            #[key(Boolean, default = "false")]
            pillar_raise_on_missing: bool,
        }

        section "Local files and pillar" {
            /// Where jobs get states and pillar from: `remote` for the masters, or `local` for this
            /// host's own directories and git remotes. With `local` and no `master`, the minion
            /// runs without masters.
            #[key(Text, default = "remote", example = "local")]
            file_client: String,

            /// The directories of the local state tree, for each environment. They are used with
            /// `file_client: local` and by `salt-call --local`. Paths must be absolute.
            #[key(Mapping, default = "{base: [/srv/salt]}")]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            file_roots: Map,

            /// The directories of the local pillar tree, for each environment. They are used with
            /// `file_client: local` and by `salt-call --local`. Paths must be absolute.
            #[key(Mapping, default = "{base: [/srv/pillar]}")]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            pillar_roots: Map,

            /// Absolute paths outside `file_roots` that symbolic links in `file_roots` may point
            /// to.
            #[key(List, default = "[]", example = "[/srv/formulas]")]
            file_link_targets: Vec<PathBuf>,

            /// Absolute paths outside `pillar_roots` that symbolic links in `pillar_roots` may
            /// point to.
            #[key(List, default = "[]", example = "[/srv/shared]")]
            pillar_link_targets: Vec<PathBuf>,

            /// How data from several local pillar files is merged: `smart`, `recurse`, `overwrite`
            /// or `none`, as in Salt.
            #[key(Text, default = "smart")]
            pillar_source_merging_strategy: String,

            /// Whether lists are joined when pillar data is merged. Otherwise the later list
            /// replaces the earlier one.
            #[key(Boolean, default = "false")]
            pillar_merge_lists: bool,

            /// Whether the values of an included local pillar file override those of the file that
            /// includes it.
            #[key(Boolean, default = "false")]
            pillar_includes_override_sls: bool,
        }

        section "Git remotes of local runs" {
            /// The sources of local runs, out of `roots` (the key `file_roots`) and `gitfs` (the
            /// key `gitfs_remotes`). If both have a file, the first one wins.
            #[key(
                List,
                unset = "Both are used, and `roots` comes first.",
                example = "[gitfs, roots]"
            )]
            fileserver_backend: Vec<Backend>,

            /// The git repositories from which local runs fetch states. Each item is a URL, or a
            /// URL with a list of options as in Salt.
            #[key(List, default = "[]", example = "['https://git.example.org/states.git']")]
            gitfs_remotes: Vec<RemoteEntry>,

            /// The branch or tag that becomes the environment `base`. It applies to items of
            /// `gitfs_remotes` without the option `base`.
            #[key(
                Text,
                unset = "`master`, or `main` if there is no such branch.",
                example = "production"
            )]
            gitfs_base: String,

            /// The subdirectory of a repository that holds the states. It applies to items of
            /// `gitfs_remotes` without the option `root`.
            #[key(Text, unset = "The whole repository is used.", example = "salt")]
            gitfs_root: String,

            /// The path under `salt://` at which the files of a repository appear. It applies to
            /// items of `gitfs_remotes` without the option `mountpoint`.
            #[key(
                Text,
                unset = "The files appear at the top of the environment.",
                example = "vendor"
            )]
            gitfs_mountpoint: String,

            /// The list of globs or regular expressions of the environments that a repository may
            /// serve. It applies to items of `gitfs_remotes` without the option
            /// `saltenv_whitelist`.
            #[key(List, unset = "All environments are served.", example = "[base, 'release-*']")]
            gitfs_saltenv_whitelist: Vec<String>,

            /// The list of globs or regular expressions of the environments that a repository must
            /// not serve. It applies to items of `gitfs_remotes` without the option
            /// `saltenv_blacklist`.
            #[key(List, default = "[]", example = "['wip-*']")]
            gitfs_saltenv_blacklist: Vec<String>,

            /// The list of the kinds of refs that become environments: `branch` and `tag`. It
            /// applies to items of `gitfs_remotes` without the option `ref_types`.
            #[key(List, default = "[branch]", example = "[branch, tag]")]
            gitfs_ref_types: Vec<RefType>,

            /// Whether a repository serves only `base` and the environments that its options name.
            /// It applies to items of `gitfs_remotes` without the option `disable_saltenv_mapping`.
            #[key(Boolean, default = "false")]
            gitfs_disable_saltenv_mapping: bool,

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

            /// The password for HTTPS. It applies to items of `gitfs_remotes` without the option
            /// `password`.
            #[key(Text, unset = "No password is sent.", example = "example-token")]
            gitfs_password: Password,

            /// The file with the private key for SSH, which must have no passphrase. It applies to
            /// items of `gitfs_remotes` without the option `privkey`.
            #[key(
                Path,
                unset = "The keys that `ssh` finds are offered.",
                example = "/etc/saltern/deploy_key"
            )]
            gitfs_privkey: PathBuf,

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
                unset = "Environment variables such as `https_proxy` apply.",
                example = "http://proxy.example.org:3128"
            )]
            gitfs_proxy: String,

            /// The `ref`, `root` and `mountpoint` of some environments, for all items of
            /// `gitfs_remotes`. The option `saltenv` of an item overrides them.
            #[key(List, default = "[]", example = "[{dev: [{ref: develop}]}]")]
            gitfs_saltenv: Locations,

            /// The git repositories from which local runs fetch pillar files. Each item is `BRANCH
            /// URL`, optionally with a list of options. The branch `__env__` stands for the
            /// environment that a run selects.
            #[key(List, default = "[]", example = "['main https://git.example.org/pillar.git']")]
            git_pillar: Vec<RemoteEntry>,

            /// Whether the data of `git_pillar` is merged before that of `pillar_roots`, which then
            /// overrides it.
            #[key(Boolean, default = "false")]
            ext_pillar_first: bool,

            /// Whether a repository of `git_pillar` can use the files of the others in its
            /// environment.
            #[key(Boolean, default = "true")]
            git_pillar_includes: bool,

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

            /// The password for HTTPS. It applies to items of `git_pillar` without the option
            /// `password`.
            #[key(Text, unset = "No password is sent.", example = "example-token")]
            git_pillar_password: Password,

            /// The file with the private key for SSH, which must have no passphrase. It applies to
            /// items of `git_pillar` without the option `privkey`.
            #[key(
                Path,
                unset = "The keys that `ssh` finds are offered.",
                example = "/etc/saltern/deploy_key"
            )]
            git_pillar_privkey: PathBuf,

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
                unset = "Environment variables such as `https_proxy` apply.",
                example = "http://proxy.example.org:3128"
            )]
            git_pillar_proxy: String,
        }

        section "Python and stock Salt" {
            /// Whether the minion uses stock Salt, in a Python process, for states and functions
            /// that are not built in. The tree's custom modules run without it, on `python3`.
            #[key(Boolean, default = "false")]
            salt_bridge: bool,

            /// The Python interpreter for the tree's custom modules. With `salt_bridge`, it needs
            /// Salt 3006 or newer.
            #[key(
                Path,
                unset = "`python3`. With `salt_bridge`, the Python of Salt's packages comes first.",
                example = "/opt/saltstack/salt/bin/python3"
            )]
            salt_python: String,

            /// The time limit for one state, function or SLS file in Python, in seconds.
            #[key(Integer, default = "3600")]
            salt_bridge_timeout_seconds: u64,

            /// The limit on the resident memory of the Python process, in MiB. It must be at least
            /// 256. Programs that Python starts do not count.
            #[key(Integer, default = "1024")]
            salt_bridge_memory_mib: u64,

            /// Additional keys of Salt's configuration. Modules and `config.get` can read them.
            #[key(Mapping, default = "{}", example = "{mysql.host: db.example.org}")]
            #[serde(deserialize_with = "deserialize_yaml_value")]
            salt_options: Map,

            /// Whether the minion refuses every job that may change this host. Use it to try
            /// Saltern on a host that a salt-minion still manages.
            #[key(Boolean, default = "false")]
            shadow: bool,

            /// The configuration directory of the salt-minion whose dry runs are compared with this
            /// minion's.
            #[key(Path, unset = "Salt's usual directory, `/etc/salt`.", example = "/opt/salt/etc")]
            salt_config_dir: String,

            /// The absolute path of the directory in which a cloud minion finds the files of
            /// salt-cloud, such as `cloud.providers.d` and `cloud.profiles.d`.
            #[key(
                Path,
                unset = "Salt's usual directory, `/etc/salt`.",
                example = "/etc/saltern/cloud"
            )]
            cloud_config_dir: String,
        }
    }
}

impl Schema for MinionKeys {
    const ROLE: Role = Role::Minion;
    const DEFAULT_FILE: &'static str = "/etc/saltern/minion.yaml";
    const DROP_IN_EXTENSIONS: &'static [&'static str] = &["yaml", "conf"];
    const VARIABLE_PREFIX: &'static str = "SALTERN_MINION_";
    const RESERVED_VARIABLES: &'static [&'static str] = &["SALTERN_MINION_CONFIG"];

    fn drop_in_dir(main_file: &Path) -> PathBuf {
        main_file.with_file_name("minion.d")
    }

    fn parse_yaml(text: &str) -> Result<Self, Box<serde_saphyr::Error>> {
        let options = serde_saphyr::options! {
            legacy_octal_numbers: true,
            strict_booleans: true,
            coerce_quoted_scalars: true,
            non_finite_float_policy: serde_saphyr::NonFiniteFloatPolicy::AsString,
        };
        let mut keys: Self = serde_saphyr::from_str_with_options(text, options)?;

        // These keys hold values of any type. Read them again with a parser that
        // preserves how numbers are written, so that the version 3.10 does not become 3.1.
        let document = from_yaml(text)?;
        keys.grains = document["grains"].as_object().cloned();
        keys.schedule = document["schedule"].as_object().cloned();
        keys.beacons = document["beacons"].as_object().cloned();
        keys.mine_functions =
            document.get("mine_functions").filter(|value| !value.is_null()).cloned();
        Ok(keys)
    }

    /// Merges `grains`, `schedule`, `beacons`, `statistics_nagios_checks` and `mine_functions`
    /// entry by entry. Every other key is replaced.
    fn merge(mut earlier: Self, mut later: Self) -> Self {
        for (entries, more) in [
            (&mut earlier.grains, &mut later.grains),
            (&mut earlier.schedule, &mut later.schedule),
            (&mut earlier.beacons, &mut later.beacons),
            (&mut earlier.statistics_nagios_checks, &mut later.statistics_nagios_checks),
        ] {
            if let Some(entries) = entries {
                entries.extend(more.take().unwrap_or_default());
            }
        }

        // If either layer has a list of names instead of a mapping, the later layer wins.
        if let Some(Value::Object(functions)) = &mut earlier.mine_functions
            && let Some(Value::Object(more_functions)) = &later.mine_functions
        {
            functions.extend(more_functions.clone());
            later.mine_functions = None;
        }

        earlier.overridden_by(later)
    }
}

/// A value that is either one string or a list of strings, as in `master: a` or `master: [a, b]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum OneOrMany {
    /// One string, in which commas separate several items.
    One(String),
    /// A list of strings.
    Many(Vec<String>),
}

impl OneOrMany {
    /// Returns the individual items.
    pub fn texts(&self) -> Vec<String> {
        let texts = match self {
            Self::One(text) => std::slice::from_ref(text),
            Self::Many(texts) => texts,
        };
        texts.iter().flat_map(|text| list_items(text)).map(str::to_owned).collect()
    }
}
