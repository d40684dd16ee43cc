//! The grains that name the Linux distribution and its release.
//!
//! They come from `/etc/lsb-release` and os-release(5). Formulas use them as keys of their maps,
//! where a key that differs from Salt's would silently select the default. They therefore equal
//! Salt's even where its values are surprising.

use super::facts::insert;
use super::probe::{Probe, exists, read, read_or_empty};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeMap;

/// The `os` grain of distributions for which it is not simply their name without "Linux". The key
/// is the first ten characters of that name, in lower case and without spaces.
const OS_NAMES: &[(&str, &str)] = &[
    ("alibabaclo", "Alinux"),
    ("almalinuxk", "AlmaLinux"),
    ("amazonami", "Amazon"),
    ("archarm", "Arch ARM"),
    ("astra(orel", "AstraLinuxCE"),
    ("astra(smol", "AstraLinuxSE"),
    ("cloudserve", "CloudLinux"),
    ("enterprise", "OEL"),
    ("fedoraremi", "Fedora"),
    ("gentoobase", "Gentoo"),
    ("linuxmint", "Mint"),
    ("manjarolin", "Manjaro"),
    ("neon", "KDE neon"),
    ("oracleserv", "OEL"),
    ("photon", "VMware Photon OS"),
    ("pidora", "Fedora"),
    ("pop!_os", "Pop"),
    ("redhatente", "RedHat"),
    ("scientific", "ScientificLinux"),
    ("sles", "SUSE"),
    ("slesexpand", "RES"),
    ("univention", "Univention"),
    ("void", "Void"),
];

/// Each `os_family` with the `os` grains of its members, separated by commas. A distribution that
/// is not listed is a family of its own, whatever its `ID_LIKE` says.
const FAMILIES: &[(&str, &str)] = &[
    ("Arch", "Antergos,Arch ARM,EndeavourOS,Manjaro,Manjaro ARM"),
    (
        "Debian",
        "antiX,AstraLinuxCE,AstraLinuxSE,Cumulus,Deepin,Devuan,elementary,elementary OS,GCEL,IDMS,\
         Kali,KDE neon,Linaro,Mendel,Mint,OSMC,Parrot OS,Pop,Raspbian,Trisquel,TurnKey,Ubuntu,\
         Univention",
    ),
    ("Gentoo", "Funtoo"),
    (
        "RedHat",
        "Alinux,AlmaLinux,ALT,AlterOS,Amazon,CentOS,CentOS Stream,Chapeau,CloudLinux,FedBerry,\
         Fedora,GoOSe,Korora,OEL,openEuler,OVS,RED OS,RES,Rocky,Sangoma,ScientificLinux,Virtuozzo,\
         VMware Photon OS,XCP,XCP-ng,XenServer",
    ),
    (
        "Suse",
        "alfaLinux,alfaLinux Rise,openSUSE,openSUSE Leap,openSUSE Tumbleweed,SLED,SLES_SAP,SUSE,\
         SUSE Enterprise Server",
    ),
];

/// The variables that a release file assigns, by name.
type Variables = BTreeMap<String, String>;

/// Adds the `os*` and `lsb_distrib_*` grains. `cpuarch` is the kernel's name for the machine.
pub(super) fn add(facts: &mut Map, cpuarch: &str) {
    let text = read("/etc/os-release").or_else(|| read("/usr/lib/os-release"));
    let os_release = parse_variables(&text.unwrap_or_default());
    let field = |name: &str| os_release.get(name).map(String::as_str);
    let mut full_name = field("NAME").unwrap_or("Linux").trim();
    let mut os = os_name(full_name);

    // `/etc/lsb-release` has priority, and `os-release` stands in for it.
    let mut lsb = lsb_release();
    if !lsb.contains_key("id") {
        let codename = field("VERSION_CODENAME").or(field("PRETTY_NAME"));
        let mut release = field("VERSION_ID");

        let (vendor, version) = cpe_vendor_and_version(field("CPE_NAME").unwrap_or_default());
        if matches!(vendor, "suse" | "opensuse") {
            os = "SUSE".into();
        }
        if vendor == "opensuse" {
            release = version.or(release);
        }

        for (key, value) in [("id", Some(full_name)), ("release", release), ("codename", codename)]
        {
            lsb.extend(value.map(|value| (key.to_owned(), value.to_owned())));
        }
        if os == "SUSE" && full_name == "openSUSE Leap" {
            full_name = "Leap";
        }
    }

    // The release. CentOS Linux has its minor version only in a file of its own.
    let mut codename = lsb.get("codename").cloned().unwrap_or_default();
    if codename.contains("CentOS Linux 7") || codename.contains("CentOS Linux 8") {
        lsb.remove("release");
    }
    let mut release = lsb.get("release").cloned().unwrap_or_else(|| fallback_release(&os_release));

    // The code name. Some distributions have it only in parentheses after their version.
    if matches!(os.as_str(), "Rocky" | "AlmaLinux")
        && let Some(name) = in_parentheses(&codename)
    {
        codename = name;
        lsb.insert("codename".into(), codename.clone());
    }
    if codename.is_empty() || codename.contains("Red Hat") {
        let from_version = || in_parentheses(field("VERSION")?);
        let from_file = || in_parentheses(&read("/etc/redhat-release")?);
        let declared = field("VERSION_CODENAME").map(str::to_owned);
        codename = declared.or_else(from_version).or_else(from_file).unwrap_or_default();
    }

    // Since version 16, SUSE names the product apart from the code base that its products share.
    if let Some(product) = field("SUSE_SUPPORT_PRODUCT") {
        release = field("SUSE_SUPPORT_PRODUCT_VERSION").unwrap_or_default().into();
        codename = field("SUSE_PRETTY_NAME").map_or(format!("{product} {release}"), str::to_owned);
        if product == "SUSE Linux Micro" {
            full_name = "SL-Micro";
        }
    }

    let family = FAMILIES.iter().find(|(_, members)| members.split(',').any(|member| member == os));
    let family = family.map_or(os.as_str(), |(family, _)| family);
    facts.extend(lsb.into_iter().map(|(key, value)| (format!("lsb_distrib_{key}"), json!(value))));
    insert(facts, "os", os.as_str());
    insert(facts, "os_family", family);
    insert(facts, "osarch", package_architecture(family, cpuarch));
    insert(facts, "oscodename", codename);
    insert(facts, "osfullname", full_name);
    insert(facts, "osrelease", release.as_str());
    if !release.is_empty() {
        add_release_parts(facts, &os, full_name, &release);
    }
}

/// Splits a version at its dots into a list. Numeric parts become numbers.
pub(super) fn version_parts(version: &str) -> Value {
    version.split('.').map(|part| part.parse::<u64>().map_or(json!(part), Value::from)).collect()
}

/// Adds the grains that are derived from `release`.
fn add_release_parts(facts: &mut Map, os: &str, full_name: &str, release: &str) {
    let parts = version_parts(release);
    let major = crate::python::text(&parts[0]);
    if parts[0].is_number() {
        insert(facts, "osmajorrelease", parts[0].clone());
    }
    insert(facts, "osrelease_info", parts);

    let name = if matches!(os, "Debian" | "Raspbian" | "AlmaLinux") { os } else { full_name };
    let version = if matches!(os, "Ubuntu" | "Pop" | "NixOS") { release } else { &major };
    insert(facts, "osfinger", format!("{name}-{version}"));
}

/// Parses the assignments in a release file, which have the syntax of the shell.
fn parse_variables(text: &str) -> Variables {
    let parse = |line: &str| {
        let (name, value) = line.trim().split_once('=')?;
        Some((name.to_owned(), shlex::split(value)?.join(" ")))
    };
    text.lines().filter_map(parse).collect()
}

/// Returns the `id`, `release`, `codename` and `description` that `/etc/lsb-release` has.
fn lsb_release() -> Variables {
    let mut variables = parse_variables(&read_or_empty("/etc/lsb-release"));
    let take = |key: &str| {
        let value = variables.remove(&format!("DISTRIB_{}", key.to_uppercase()))?;

        // Salt reads a value only up to the first unusual character.
        let is_end = |c: char| !c.is_alphanumeric() && !" ._-".contains(c);
        let start = value.split(is_end).next().filter(|start| !start.is_empty())?;
        Some((key.to_owned(), start.trim_end().to_owned()))
    };
    ["id", "release", "codename", "description"].into_iter().filter_map(take).collect()
}

/// Returns the `os` grain of the distribution that calls itself `full_name`.
fn os_name(full_name: &str) -> String {
    let mut name = full_name.to_owned();
    for word in [" GNU/Linux", " Linux", "/Linux", "-Linux", " LINUX", " linux"] {
        name = name.replace(word, "");
    }

    let key: String = name.to_lowercase().chars().filter(|c| *c != ' ').take(10).collect();
    OS_NAMES.iter().find(|(known, _)| *known == key).map_or(name, |(_, os)| (*os).into())
}

/// Returns the vendor and the version in a Common Platform Enumeration name, which is either
/// `cpe:/o:VENDOR:PRODUCT:VERSION` or `cpe:2.3:o:VENDOR:PRODUCT:VERSION`.
fn cpe_vendor_and_version(name: &str) -> (&str, Option<&str>) {
    match name.split(':').collect::<Vec<_>>()[..] {
        ["cpe", "2.3", _, vendor, _, version, ..] | ["cpe", _, vendor, _, version, ..] => {
            (vendor, Some(version).filter(|version| *version != "*"))
        }
        _ => ("", None),
    }
}

/// Returns the release of a distribution whose `os-release` has none, or too short a one. The
/// result is empty for a rolling distribution.
fn fallback_release(os_release: &Variables) -> String {
    let line = read_or_empty("/etc/centos-release");
    let centos = line.split(' ').find(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    if let Some(release) = centos.or(os_release.get("VERSION_ID").map(String::as_str)) {
        return release.into();
    }

    let reported = Probe::start("lsb_release", &["--release", "--short"]).output();
    let is_debian = |key: &&str| os_release.get(*key).is_some_and(|ids| ids.contains("debian"));
    if reported.is_empty() && ["ID", "ID_LIKE"].iter().any(is_debian) {
        return read_or_empty("/etc/debian_version");
    }
    reported
}

/// Returns the text in the first parentheses of `text`, or `None` if it has none.
fn in_parentheses(text: &str) -> Option<String> {
    Some(text.split_once('(')?.1.split_once(')')?.0.into())
}

/// Returns the package manager's name for the host's architecture.
fn package_architecture(family: &str, cpuarch: &str) -> String {
    // Only ask the package manager if it may have another architecture than the kernel. dpkg has
    // the file `arch` only if it knows several.
    let is_only = |triplet: &str| exists(triplet) && !exists("/var/lib/dpkg/arch");
    let reported = match (family, cpuarch) {
        ("Debian", "x86_64") if is_only("/usr/lib/x86_64-linux-gnu") => "amd64".into(),
        ("Debian", "aarch64") if is_only("/usr/lib/aarch64-linux-gnu") => "arm64".into(),
        ("Debian", _) => Probe::start("dpkg", &["--print-architecture"]).output(),
        (_, "x86_64" | "aarch64") => String::new(),
        ("RedHat" | "Suse", _) => Probe::start("rpm", &["--eval", "%{_host_cpu}"]).output(),
        _ => String::new(),
    };
    if reported.is_empty() { cpuarch.into() } else { reported }
}
