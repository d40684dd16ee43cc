//! The rows of `pkg.*`.

use crate::catalog::{Entry, Flag, Runner};
use crate::parameters;

pub(super) const ROWS: &[Entry] = &[
    Entry {
        name: "pkg.autoremove",
        parameters: parameters!("list_only=False, purge=False, lock_timeout=120"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.available_version",
        parameters: parameters!("*names, refresh=True, fromrepo=None, cache_valid_time=0"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.file_list",
        parameters: parameters!("*packages"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.hold",
        parameters: parameters!("name=None, pkgs: any=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.install",
        parameters: parameters!(
            "name=None, refresh=False, fromrepo=None, skip_verify=False, debconf=None, pkgs: \
             any=None, sources: any=None, reinstall=False, downloadonly=False, ignore_epoch: \
             any=None, normalize=True, version=None, install_recommends=True, only_upgrade=False, \
             force_conf_new=False, update_holds=False, cache_valid_time=0, enablerepo=None, \
             disablerepo=None, disableexcludes=None, sysupgrade: any=None, saltenv='base', \
             no_recommends=False, ignore_repo_failure=False, lock_timeout=120"
        ),
        runner: Runner::Module,
        flags: &[Flag::RunsCodeIn("sources")],
    },
    Entry {
        name: "pkg.latest_version",
        parameters: parameters!("*names, refresh=True, fromrepo=None, cache_valid_time=0"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.list_pkgs",
        parameters: parameters!("versions_as_list=False, removed=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.list_repo_pkgs",
        parameters: parameters!("*names, fromrepo=None"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.list_upgrades",
        parameters: parameters!(
            "refresh=True, dist_upgrade=True, fromrepo=None, cache_valid_time=0"
        ),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.owner",
        parameters: parameters!("*paths"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.purge",
        parameters: parameters!("name=None, pkgs: any=None, lock_timeout=120"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.refresh_db",
        parameters: parameters!("cache_valid_time=0, failhard=False, lock_timeout=120"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.remove",
        parameters: parameters!("name=None, pkgs: any=None, lock_timeout=120"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.unhold",
        parameters: parameters!("name=None, pkgs: any=None"),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.upgrade",
        parameters: parameters!(
            "refresh=True, dist_upgrade=False, fromrepo=None, cache_valid_time=0, \
             download_only=False, force_conf_new=False, allow_downgrades=False, security=False, \
             exclude=None, novendorchange=False, no_recommends=False, lock_timeout=120"
        ),
        runner: Runner::Module,
        flags: &[],
    },
    Entry {
        name: "pkg.upgrade_available",
        parameters: parameters!("name, refresh=True"),
        runner: Runner::Module,
        flags: &[Flag::ReadOnly],
    },
    Entry {
        name: "pkg.version",
        parameters: parameters!("*names"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.version_cmp",
        parameters: parameters!("pkg1, pkg2, ignore_epoch=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.list_repos",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.info_installed",
        parameters: parameters!("*names, failhard=True, attr=None, all_versions=False"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.list_downloaded",
        parameters: &[],
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
    Entry {
        name: "pkg.which",
        parameters: parameters!("path"),
        runner: Runner::Module,
        flags: &[Flag::StrictlyReadOnly],
    },
];
