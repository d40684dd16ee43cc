//! The features of Salt's `pkg` and `pkgrepo` modules that are not built in.

use super::provider_of;
use crate::limit::{COMMAND_ARGUMENTS, Layer, Limit, Query, source_in_object_store};
use crate::python;

pub(crate) const LIMITS: &[Limit] = &[
    Limit::check(other_package_manager).of_states(&["pkg.*", "pkgrepo.*"]).of_functions(&["pkg.*"]),
    Limit::config(&["providers:pkg", "yum_provider"])
        .of_states(&["pkg.*", "pkgrepo.*"])
        .of_functions(&["pkg.*"]),
    Limit::check(missing_in_provider)
        .of_states(&["pkg.*", "pkgrepo.*"])
        .of_functions(&["pkg.*"])
        .never_bridged("Salt does not have it either, so run the package manager with cmd.run"),
    Limit::check(other_order).of_functions(&["pkg.*"]),
    Limit::check(source_in_object_store).of_states(&["pkg.installed"]),
    Limit::check(verify_options).of_states(&["pkg.installed"]),
    Limit::check(argument_of_provider).of_states(&["pkg.*"]),
    Limit::check(zypper_resource).of_states(&["pkg.*"]).of_functions(&["pkg.*"]),
    Limit::arguments(&["root", "diff_attr", "advisory_ids"]).of_states(&["pkg.*"]),
    Limit::arguments(&["root", "basedir", "ppa_auth", "keyid_ppa", "Trusted"])
        .of_states(&["pkgrepo.*"]),
    Limit::check(other_uri).of_states(&["pkgrepo.managed"]),
    Limit::check(key_through_proxy).of_states(&["pkgrepo.managed"]),
];

/// The undeclared arguments of `pkg.uptodate` that do not become options of dnf, or that the
/// provider translates itself.
const DNF_UPGRADE_ARGUMENTS: &str = "allowerasing disableexcludes disablerepo downloadonly \
                                     enablerepo exclude fromrepo normalize repo saltenv security \
                                     setopt skip_verify";

/// Returns the minion's kind of package management, if it is not built in.
fn other_package_manager(query: &Query<'_>) -> Option<String> {
    let family = query.grain("os_family").unwrap_or_default();
    if provider_of(&family).is_none() {
        return Some(format!("package management on os_family '{family}'"));
    }

    // dnf replaced yum in RHEL 8 and in Amazon Linux 2023. Photon OS has tdnf.
    let release = (query.lookup)(Layer::Grains, "osmajorrelease")?.as_u64()?;
    (family == "RedHat" && release < 8).then(|| "package management without dnf".to_owned())
}

/// Returns the function, if neither Saltern nor Salt has it for the minion's package manager.
fn missing_in_provider(query: &Query<'_>) -> Option<String> {
    let family = query.grain("os_family")?;
    let missing = match family.as_str() {
        "Debian" | "Suse" => "pkg.group_installed",
        "Arch" => {
            "pkg.downloaded pkg.held pkg.hold pkg.info_installed pkg.list_downloaded \
             pkg.list_repos pkg.patched pkg.unheld pkg.unhold pkgrepo.absent pkgrepo.managed"
        }
        _ => return None,
    };

    let function = query.function;
    let is_missing = missing.split(' ').any(|name| name == function);
    is_missing.then(|| format!("{function} on os_family '{family}'"))
}

/// Returns the first positional argument whose meaning differs between Salt's `pkg` provider for
/// this OS family and its provider for apt. The built-in functions use apt's parameter order.
fn other_order(query: &Query<'_>) -> Option<String> {
    if query.positional == 0 {
        return None;
    }

    let function = query.function;
    let family = query.grain("os_family")?;
    let positions_in_common = match (function, family.as_str()) {
        ("pkg.upgrade", "RedHat" | "Suse") | ("pkg.refresh_db", "Arch" | "Suse") => 0,
        ("pkg.upgrade", "Arch")
        | ("pkg.list_upgrades", "Arch" | "Suse")
        | ("pkg.list_pkgs", "Suse") => 1,
        ("pkg.install", "RedHat" | "Arch") | ("pkg.remove" | "pkg.purge", "Suse") => 2,
        ("pkg.install", "Suse") => 3,
        _ => return None,
    };

    let position = positions_in_common + 1;
    (query.positional >= position)
        .then(|| format!("positional argument {position} of {function} on os_family '{family}'"))
}

/// Returns an argument that Salt would pass on to the minion's package manager.
fn argument_of_provider(query: &Query<'_>) -> Option<String> {
    let family = query.grain("os_family")?;
    let is_passed_on = |name: &str| match (family.as_str(), query.function) {
        ("Debian", "pkg.installed" | "pkg.latest" | "pkg.downloaded") => {
            COMMAND_ARGUMENTS.contains(&name)
        }
        ("RedHat", "pkg.uptodate") => !DNF_UPGRADE_ARGUMENTS.split(' ').any(|known| known == name),
        ("RedHat", _) => name == "branch",
        ("Suse", _) => name == "dryrun",
        _ => false,
    };

    // Of these arguments, only `obsoletes` is true by default.
    let (name, _) = query.args.keywords().iter().find(|(name, value)| {
        is_passed_on(name) && python::is_true(value) != (name.as_str() == "obsoletes")
    })?;
    Some(format!("the argument '{name}' of {} on os_family '{family}'", query.function))
}

/// Returns a requested name such as `pattern:base`, by which zypper means something else than a
/// package.
fn zypper_resource(query: &Query<'_>) -> Option<String> {
    query.grain("os_family").filter(|family| family == "Suse")?;

    // An item is a name, or a mapping from a name to its version.
    let items = query.args.list(query.args.get("pkgs").map_or("name", |_| "pkgs"));
    let mut names = items.iter().chain(query.args.rest()).filter_map(|item| {
        item.as_str().or_else(|| Some(item.as_object()?.keys().next()?.as_str()))
    });
    let kinds = ["application:", "package:", "patch:", "pattern:", "product:", "srcpackage:"];
    let name = names.find(|name| kinds.iter().any(|kind| name.starts_with(kind)))?;
    Some(format!("the zypper resource '{name}'"))
}

/// Returns the options for `rpm --verify` in the argument `pkg_verify`, if it has any.
fn verify_options(query: &Query<'_>) -> Option<String> {
    let mut items = query.args.list("pkg_verify").iter();
    let has_options = items.any(|item| python::is_true(&item["verify_options"]));
    has_options.then(|| "the item 'verify_options' of pkg_verify".to_owned())
}

/// Returns the argument `uri`, if it replaces the URI in an apt repository's line.
fn other_uri(query: &Query<'_>) -> Option<String> {
    let uri = query.text("uri")?;
    let line = query.text("name").filter(|name| name.starts_with("deb"))?;
    let differs = line.split_whitespace().all(|word| word != uri);
    differs.then(|| "an argument 'uri' that differs from the URI in name".to_owned())
}

/// Returns the option `proxy_host`, if Salt would ask a key server or Launchpad through that proxy.
fn key_through_proxy(query: &Query<'_>) -> Option<String> {
    let is_ppa = query.text("ppa").is_some() || query.text("name")?.starts_with("ppa:");
    if !is_ppa && query.text("keyserver").is_none() {
        return None;
    }

    query.option("proxy_host").filter(python::is_true)?;
    Some("fetching a repository's key with the option 'proxy_host'".to_owned())
}
