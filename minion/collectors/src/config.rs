//! The choice of sources and devices, which the minion builds from its keys `statistics_*`.

use crate::nagios::NagiosCheck;
use saltern_wire::target::Glob;
use std::path::PathBuf;

/// Partitions, whose traffic their disk already counts, and devices that are not disks.
const EXCLUDED_DISKS: &str =
    "loop* ram* fd[0-9]* sr[0-9]* [hsv]d[a-z]*[0-9] xvd[a-z]*[0-9] nvme*p[0-9]* mmcblk*p[0-9]*";

/// The loopback interface, and the interfaces that come and go with containers and guests.
const EXCLUDED_INTERFACES: &str = "lo veth* cali* lxc* tap* vnet* ifb*";

/// The kernel's own directories, and the mounts of containers.
const EXCLUDED_MOUNT_POINTS: &str = "/dev /dev/* /proc /proc/* /run /run/* /sys /sys/* \
    /var/lib/docker/* /var/lib/containers/* /var/lib/kubelet/*";

/// File systems that have no space of their own, or that are always full.
const EXCLUDED_FILESYSTEM_TYPES: &str = "autofs binfmt_misc bpf cgroup cgroup2 configfs debugfs \
    devpts devtmpfs erofs fuse.lxcfs fusectl hugetlbfs iso9660 mqueue nsfs overlay proc pstore \
    rpc_pipefs securityfs selinuxfs squashfs sysfs tracefs";

/// The sources of a host's statistics. By default, there are only the built-in series.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CollectorConfig {
    /// The devices and file systems that the built-in series leave out.
    pub exclusions: Exclusions,
    /// The directory with `*.prom` files, or `None` to read none.
    pub textfile_dir: Option<PathBuf>,
    /// The directories of Munin's plugins, or `None` to run none.
    pub munin: Option<MuninConfig>,
    /// The Nagios plugins to run. Their names must differ.
    pub nagios_checks: Vec<NagiosCheck>,
}

/// The devices and file systems that are not sampled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exclusions {
    /// Names of block devices, such as `loop*`.
    pub disks: Vec<Glob>,
    /// Names of network interfaces, such as `veth*`.
    pub interfaces: Vec<Glob>,
    /// Mount points, such as `/run/*`.
    pub mount_points: Vec<Glob>,
    /// Types of file systems, such as `overlay`.
    pub filesystem_types: Vec<Glob>,
}

impl Default for Exclusions {
    fn default() -> Self {
        let globs = |patterns: &str| patterns.split_whitespace().map(Glob::new).collect();
        Self {
            disks: globs(EXCLUDED_DISKS),
            interfaces: globs(EXCLUDED_INTERFACES),
            mount_points: globs(EXCLUDED_MOUNT_POINTS),
            filesystem_types: globs(EXCLUDED_FILESYSTEM_TYPES),
        }
    }
}

/// The directories that Munin's plugins need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MuninConfig {
    /// The directory whose executable files are run as plugins.
    pub plugin_dir: PathBuf,
    /// The directory with the plugins' settings, in the format of Munin's `plugin-conf.d`. It does
    /// not have to exist.
    pub config_dir: PathBuf,
    /// The directory in which plugins keep data between runs, in one subdirectory for each user.
    pub state_dir: PathBuf,
}

impl MuninConfig {
    /// Returns the configuration for the plugins in `plugin_dir`, with the default directories for
    /// their settings and their state.
    pub fn new(plugin_dir: PathBuf) -> Self {
        Self {
            plugin_dir,
            config_dir: "/etc/munin/plugin-conf.d".into(),
            // Plugins cannot enter the minion's data directory. Sharing the directory of a running
            // munin-node would falsify the differences that plugins compute between their runs.
            state_dir: "/var/lib/saltern-munin".into(),
        }
    }
}

/// Returns whether one of `globs` matches `name`.
pub(crate) fn is_excluded(globs: &[Glob], name: &str) -> bool {
    globs.iter().any(|glob| glob.matches(name))
}
