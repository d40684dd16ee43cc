//! Queries of the RPM database and of package files, which the providers for dnf and zypper share.

use super::provider::{AlteredFile, Inventory};
use super::version::VersionScheme;
use crate::{Args, ArgumentError, FunctionError, Host};
use saltern_wire::{Map, Value};
use std::collections::BTreeMap;

/// The keys of `pkg.info_installed`, each with the query format that yields its value.
const INFO_FIELDS: &[(&str, &str)] = &[
    ("name", "%{NAME}"),
    ("edition", "%{EVR}"),
    ("relocations", "%|PREFIXES?{[%{PREFIXES} ]}:{(not relocatable)}|"),
    ("version", "%{VERSION}"),
    ("vendor", "%{VENDOR}"),
    ("release", "%{RELEASE}"),
    ("epoch", "%|EPOCH?{%{EPOCH}}|"),
    ("build_date_time_t", "%{BUILDTIME}"),
    ("build_date", "%{BUILDTIME}"),
    ("install_date_time_t", "%{INSTALLTIME}"),
    ("install_date", "%{INSTALLTIME}"),
    ("build_host", "%{BUILDHOST}"),
    ("group", "%{GROUP}"),
    ("source", "%{SOURCERPM}"),
    ("size", "%{LONGSIZE}"),
    ("arch", "%{ARCH}"),
    ("license", "%|LICENSE?{%{LICENSE}}|"),
    ("signature", "%|DSAHEADER?{%{DSAHEADER:pgpsig}}:{%{RSAHEADER:pgpsig}}|"),
    ("packager", "%|PACKAGER?{%{PACKAGER}}|"),
    ("url", "%|URL?{%{URL}}|"),
    ("summary", "%{SUMMARY}"),
    ("description", "%{DESCRIPTION}"),
];

/// The name under which RPM lists each imported signing key as if it were a package.
pub(super) const KEY_PACKAGE: &str = "gpg-pubkey";

/// Returns `name` without its architecture, if that is the host's own or means any architecture.
pub(super) fn normalize<'a>(host: &Host, name: &'a str) -> &'a str {
    let is_native =
        |arch: &str| matches!(arch, "noarch" | "(none)") || host.grain("cpuarch") == Some(arch);
    name.rsplit_once('.').filter(|(_, arch)| is_native(arch)).map_or(name, |(name, _)| name)
}

/// Returns the name that a package has in `pkg.list_pkgs`.
pub(super) fn qualified_name(host: &Host, name: &str, architecture: &str) -> String {
    normalize(host, &format!("{name}.{architecture}")).into()
}

/// Returns `version` without the epoch 0. rpm prints that epoch if the package states it, dnf 5
/// prints it in some places, and dnf 4 and zypper never do.
pub(super) fn plain_version(version: &str) -> String {
    version.strip_prefix("0:").unwrap_or(version).into()
}

/// Splits `NAME-VERSION-RELEASE` into the name and the rest. Returns `None` for any other text.
pub(super) fn split_name(text: &str) -> Option<(&str, &str)> {
    let (at, _) = text.rmatch_indices('-').nth(1)?;
    Some((&text[..at], &text[at + 1..]))
}

/// Reads the RPM database. Several versions of one package are sorted from the oldest to the
/// newest.
pub(super) fn inventory(host: &Host) -> Result<Inventory, FunctionError> {
    let query = host
        .tool("rpm --query --all --queryformat")
        .arg(r"%{NAME}.%{ARCH} %{EVR}[ %{PROVIDENAME}]\n");
    let output = host.output(&query)?;

    let mut inventory = Inventory::default();
    let mut packages = BTreeMap::<&str, Vec<String>>::new();
    for line in output.lines() {
        let mut words = line.split(' ');
        let (Some(name), Some(version)) = (words.next(), words.next()) else { continue };
        packages.entry(normalize(host, name)).or_default().push(plain_version(version));
        inventory.provided.extend(words.map(Into::into));
    }

    for (name, mut versions) in packages {
        versions.sort_by(|left, right| VersionScheme::Rpm.compare(left, right, false));
        inventory.installed.insert(name.into(), versions.join(","));
    }
    Ok(inventory)
}

/// Returns the version of the package in the package file `file`.
pub(super) fn version_in(host: &Host, file: &str) -> Result<String, FunctionError> {
    let query = host.tool("rpm --query --queryformat %{EVR} --package").arg(file);
    Ok(plain_version(&host.output(&query)?))
}

/// Returns the name of the package in the package file `file`.
pub(super) fn name_in(host: &Host, file: &str) -> Result<String, FunctionError> {
    let query = host.tool("rpm --query --queryformat %{NAME}.%{ARCH} --package").arg(file);
    Ok(normalize(host, &host.output(&query)?).to_owned())
}

/// Returns the name of the package that owns `path`, or an empty string if there is none.
pub(super) fn owner(host: &Host, path: &str) -> Result<String, FunctionError> {
    let output =
        host.query(&host.tool(r"rpm --query --queryformat %{NAME}\n --file --").arg(path))?;
    Ok(output.checked().unwrap_or_default())
}

/// Returns the paths of the files in the package `name`, one on each line.
pub(super) fn files(host: &Host, name: &str) -> Result<String, FunctionError> {
    host.output(&host.tool("rpm --query --list").arg(name))
}

/// Returns the files of the package `name` that have been modified since its installation.
pub(super) fn altered_files(host: &Host, name: &str) -> Result<Vec<AlteredFile>, FunctionError> {
    let verify = host.tool("rpm --verify --nodeps --noscripts").arg(name);
    Ok(AlteredFile::parse(&host.query(&verify)?.stdout))
}

/// Describes the installed packages among `names`, or all packages if `names` is empty. Of several
/// installed versions, the newest is described, unless `all_versions` asks for a list.
///
/// Fails if the argument `attr` names no known key.
pub(super) fn info(host: &Host, names: &[String], args: &Args) -> Result<Map, FunctionError> {
    let all_versions = args.flag("all_versions", false)?;
    let selected = args.items("attr")?;
    let is_selected = |key: &str| {
        selected.is_empty()
            || selected.iter().any(|attr| attr.strip_suffix("_rpm").unwrap_or(attr.as_str()) == key)
    };
    if !INFO_FIELDS.iter().any(|(key, _)| is_selected(key)) {
        return Err(ArgumentError(
            "attr names no attribute of a package; use keys such as version and arch".into(),
        )
        .into());
    }

    // rpm exits with an error if a package is not installed, and still describes the others.
    let query = host.tool("rpm --query --queryformat").arg(super::info::query_format(INFO_FIELDS));
    let output = host.query(&query.args(names.is_empty().then_some("--all")).args(names))?;
    let text = if output.stderr.is_empty() { output.stdout } else { output.checked()? };

    let mut records = super::info::parse_records(&text, INFO_FIELDS);
    let edition =
        |record: &Map| record.get("edition").and_then(Value::as_str).unwrap_or_default().to_owned();
    records
        .sort_by(|left, right| VersionScheme::Rpm.compare(&edition(right), &edition(left), false));

    let mut packages = Map::new();
    for mut record in records {
        let Some(Value::String(name)) = record.shift_remove("name") else { continue };
        if name == KEY_PACKAGE {
            continue;
        }

        record.retain(|key, _| if key == "edition" { all_versions } else { is_selected(key) });
        if !all_versions {
            packages.entry(name).or_insert(Value::Object(record));
        } else if let Value::Array(versions) =
            packages.entry(name).or_insert(Value::Array(Vec::new()))
        {
            versions.push(Value::Object(record));
        }
    }
    Ok(packages)
}
