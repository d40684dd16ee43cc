//! The rows of `pkg.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "pkg.autoremove",
        summary: "Removes dependencies that are no longer needed, or lists them.",
        parameters: parameters!("list_only=False, purge=False, lock_timeout=120"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.available_version",
        summary: "The same as pkg.latest_version.",
        parameters: parameters!("*names, refresh=True, fromrepo=None, cache_valid_time=0"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.file_list",
        summary: "Returns the paths that belong to packages.",
        parameters: parameters!("*packages"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.hold",
        summary: "Keeps packages at their version.",
        parameters: parameters!("name=None, pkgs: any=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.install",
        summary: "Installs or upgrades packages; returns old and new versions.",
        parameters: parameters!(
            "name=None, refresh=False, fromrepo=None, skip_verify=False, debconf=None, pkgs: \
             any=None, sources: any=None, reinstall=False, downloadonly=False, ignore_epoch: \
             any=None, normalize=True, version=None, install_recommends=True, only_upgrade=False, \
             force_conf_new=False, update_holds=False, cache_valid_time=0, enablerepo=None, \
             disablerepo=None, disableexcludes=None, sysupgrade=False, saltenv='base', \
             lock_timeout=120"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("sources")],
    },
    Entry {
        name: "pkg.latest_version",
        summary: "Returns the version on offer; empty if it is installed.",
        parameters: parameters!("*names, refresh=True, fromrepo=None, cache_valid_time=0"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.list_pkgs",
        summary: "Returns the installed packages with their versions.",
        parameters: parameters!("versions_as_list=False, removed=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.list_repo_pkgs",
        summary: "Returns the versions that repositories have of packages.",
        parameters: parameters!("*names, fromrepo=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.list_upgrades",
        summary: "Returns the packages that an upgrade would install.",
        parameters: parameters!(
            "refresh=True, dist_upgrade=True, fromrepo=None, cache_valid_time=0"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.owner",
        summary: "Returns the package that a path belongs to.",
        parameters: parameters!("*paths"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.purge",
        summary: "Removes packages and their configuration.",
        parameters: parameters!("name=None, pkgs: any=None, lock_timeout=120"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.refresh_db",
        summary: "Downloads the package indexes.",
        parameters: parameters!("cache_valid_time=0, failhard=False, lock_timeout=120"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.remove",
        summary: "Removes packages.",
        parameters: parameters!("name=None, pkgs: any=None, lock_timeout=120"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.unhold",
        summary: "Lets held packages be upgraded again.",
        parameters: parameters!("name=None, pkgs: any=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.upgrade",
        summary: "Upgrades all packages; returns old and new versions.",
        parameters: parameters!(
            "refresh=True, dist_upgrade=False, fromrepo=None, cache_valid_time=0, \
             download_only=False, force_conf_new=False, allow_downgrades=False, security=False, \
             exclude=None, lock_timeout=120"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.upgrade_available",
        summary: "Returns whether a newer version is on offer.",
        parameters: parameters!("name, refresh=True"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.version",
        summary: "Returns the installed version, or an empty text. Names may be globs.",
        parameters: parameters!("*names"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.version_cmp",
        summary: "Compares two versions as the package manager does: -1, 0 or 1.",
        parameters: parameters!("pkg1, pkg2, ignore_epoch=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.list_repos",
        summary: "Returns the configured repositories, without their passwords.",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
