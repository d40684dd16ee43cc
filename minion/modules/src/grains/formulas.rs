//! Additional grains that Salt formulas commonly branch on. All of them are read from files, so
//! collecting them runs no program and makes no DNS query.

use super::facts::read_or_empty;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::net::IpAddr;
use std::path::Path;

/// The Salt release whose behaviour the states implement. Formulas read it from the `saltversion`
/// grain to choose their syntax.
const SALT_VERSION: &str = "3008.5";

/// The known hypervisors. Each pair is a substring to look for in the firmware's vendor or product
/// name, and the value that Salt's `virtual` grain then has.
const HYPERVISORS: [(&str, &str); 9] = [
    ("KVM", "kvm"),
    ("QEMU", "kvm"),
    ("OpenStack", "kvm"),
    ("VMware", "VMware"),
    ("VirtualBox", "VirtualBox"),
    ("Xen", "xen"),
    ("Amazon EC2", "Nitro"),
    ("Google", "gce"),
    ("Virtual Machine", "HyperV"),
];

/// Adds the grains about the OS release, DNS, the user's group and shell, virtualization, and the
/// Salt and Python versions. `facts` must already hold the basic host facts.
pub(super) fn add(facts: &mut Map) {
    add_release_facts(facts);

    // Look up the host's addresses in `/etc/hosts` instead of querying DNS.
    let fqdn = facts["fqdn"].clone();
    let hosts = read_or_empty("/etc/hosts");
    let fqdn_entries =
        hosts.lines().filter(|line| line.split_whitespace().any(|name| fqdn == name));
    let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = fqdn_entries
        .filter_map(|line| line.split_whitespace().next()?.parse().ok())
        .partition(IpAddr::is_ipv4);

    // Find the name of the user's group. A row is `name:password:gid:members`.
    let groups = read_or_empty("/etc/group");
    let gid = facts["gid"].to_string();
    let group = groups
        .lines()
        .find(|row| row.split(':').nth(2) == Some(&gid))
        .and_then(|row| row.split(':').next());

    let extra_grains = [
        ("dns", dns_grain(&read_or_empty("/etc/resolv.conf"))),
        ("fqdn_ip4", json!(v4)),
        ("fqdn_ip6", json!(v6)),
        ("groupname", json!(group.unwrap_or_default())),
        ("saltversion", json!(SALT_VERSION)),
        ("saltversioninfo", version_parts(SALT_VERSION)),
        ("shell", json!(crate::cmd::default_shell())),
        ("virtual", json!(virtualization())),
    ];

    facts.extend(extra_grains.map(|(name, value)| (name.into(), value)));

    // Take the Python version from the link's target, such as `python3.11`, without running it.
    let python = std::fs::canonicalize("/usr/bin/python3").unwrap_or_default();
    if let Some((_, version)) = python.to_string_lossy().rsplit_once("python") {
        facts.insert("pythonversion".into(), version_parts(version));
    }
}

/// Adds the `lsb_distrib_*` and `osrelease_info` grains. Also adjusts `osrelease`, `osfinger` and
/// `osarch` to the values that Salt reports for the distribution.
fn add_release_facts(facts: &mut Map) {
    let text = |name: &str| facts[name].as_str().unwrap_or_default().to_owned();
    let os = text("os");
    let mut release = text("osrelease");
    for (name, source_grain) in [("id", "os"), ("codename", "oscodename"), ("release", "osrelease")]
    {
        facts.insert(format!("lsb_distrib_{name}"), facts[source_grain].clone());
    }

    // Debian's `os-release` has only the major version.
    let point_release = read_or_empty("/etc/debian_version");
    if os == "Debian" && point_release.starts_with(&format!("{release}.")) {
        release = point_release.trim().into();
    } else if os == "Ubuntu" {
        facts["osfinger"] = json!(format!("Ubuntu-{release}"));
    }

    // `osarch` is the package manager's name for the architecture.
    facts["osarch"] = match (facts["os_family"] == "Debian", facts["cpuarch"].as_str()) {
        (false, _) => facts["cpuarch"].clone(),
        (true, Some("i686")) => json!("i386"),
        (true, Some("armv6l" | "armv7l")) => json!("armhf"),
        (true, Some("ppc64le")) => json!("ppc64el"),
        (true, _) => facts["osarch"].clone(),
    };

    facts.insert("osrelease_info".into(), version_parts(&release));
    facts["osrelease"] = json!(release);
}

/// Splits a version at its dots into a list. Numeric parts become numbers.
fn version_parts(version: &str) -> Value {
    version.split('.').map(|part| part.parse::<u32>().map_or(json!(part), Value::from)).collect()
}

/// Builds the `dns` grain from the text of `resolv.conf`.
fn dns_grain(configuration: &str) -> Value {
    let values = |key: &str| -> Vec<&str> {
        configuration
            .lines()
            .filter_map(|line| line.strip_prefix(key)?.split('#').next())
            .flat_map(str::split_whitespace)
            .collect()
    };

    let (v6, v4): (Vec<&str>, Vec<&str>) =
        values("nameserver").into_iter().partition(|address| address.contains(':'));
    json!({
        "nameservers": values("nameserver"),
        "ip4_nameservers": v4,
        "ip6_nameservers": v6,
        "sortlist": values("sortlist"),
        "domain": values("domain").pop().unwrap_or_default(),
        "search": values("search"),
        "options": values("options"),
    })
}

/// Returns the `virtual` grain: "container", the name of a known hypervisor, "virtual" for an
/// unknown hypervisor, or "physical".
fn virtualization() -> &'static str {
    if ["/run/systemd/container", "/run/.containerenv", "/.dockerenv"]
        .iter()
        .any(|mark| Path::new(mark).exists())
    {
        return "container";
    }

    let firmware = read_or_empty("/sys/class/dmi/id/sys_vendor")
        + &read_or_empty("/sys/class/dmi/id/product_name");
    match HYPERVISORS.iter().find(|(word, _)| firmware.contains(word)) {
        Some((_, name)) => name,
        None if read_or_empty("/proc/cpuinfo").contains(" hypervisor") => "virtual",
        None => "physical",
    }
}
