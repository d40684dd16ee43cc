//! Further facts that state trees branch on, under Salt's names. All come from files: no program
//! runs and no name is resolved.

use super::facts::text_of;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::net::IpAddr;
use std::path::Path;

/// The release of Salt whose behaviour the states have. Formulas choose their syntax by it.
const SALT_VERSION: &str = "3008.5";

/// Salt's names of hypervisors, by a word in the firmware's vendor or product.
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

/// Completes the facts about kernel, operating system, network and user.
pub(super) fn add(facts: &mut Map) {
    release(facts);
    let fqdn = facts["fqdn"].clone();
    let hosts = text_of("/etc/hosts");
    let own = hosts.lines().filter(|line| line.split_whitespace().any(|name| fqdn == name));
    let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = own
        .filter_map(|line| line.split_whitespace().next()?.parse().ok())
        .partition(IpAddr::is_ipv4);
    let groups = text_of("/etc/group");
    let gid = facts["gid"].to_string();
    let group = groups
        .lines()
        .find(|row| row.split(':').nth(2) == Some(&gid))
        .and_then(|row| row.split(':').next());

    let more = [
        ("dns", resolver(&text_of("/etc/resolv.conf"))),
        ("fqdn_ip4", json!(v4)),
        ("fqdn_ip6", json!(v6)),
        ("groupname", json!(group.unwrap_or_default())),
        ("saltversion", json!(SALT_VERSION)),
        ("saltversioninfo", numbers(SALT_VERSION)),
        ("shell", json!(std::env::var("SHELL").unwrap_or_else(|_| "/bin/sh".into()))),
        ("virtual", json!(virtualization())),
    ];

    facts.extend(more.map(|(name, value)| (name.into(), value)));
    let python = std::fs::canonicalize("/usr/bin/python3").unwrap_or_default();
    if let Some((_, version)) = python.to_string_lossy().rsplit_once("python") {
        facts.insert("pythonversion".into(), numbers(version));
    }
}

fn release(facts: &mut Map) {
    let text = |name: &str| facts[name].as_str().unwrap_or_default().to_owned();
    let os = text("os");
    let mut release = text("osrelease");
    for (name, same) in [("id", "os"), ("codename", "oscodename"), ("release", "osrelease")] {
        facts.insert(format!("lsb_distrib_{name}"), facts[same].clone());
    }

    let point_release = text_of("/etc/debian_version");
    if os == "Debian" && point_release.starts_with(&format!("{release}.")) {
        release = point_release.trim().into();
    } else if os == "Ubuntu" {
        facts["osfinger"] = json!(format!("Ubuntu-{release}"));
    }

    // The architecture as the package manager calls it.
    facts["osarch"] = match (facts["os_family"] == "Debian", facts["cpuarch"].as_str()) {
        (false, _) => facts["cpuarch"].clone(),
        (true, Some("i686")) => json!("i386"),
        (true, Some("armv6l" | "armv7l")) => json!("armhf"),
        (true, Some("ppc64le")) => json!("ppc64el"),
        (true, _) => facts["osarch"].clone(),
    };

    facts.insert("osrelease_info".into(), numbers(&release));
    facts["osrelease"] = json!(release);
}

fn numbers(version: &str) -> Value {
    version.split('.').map(|part| part.parse::<u32>().map_or(json!(part), Value::from)).collect()
}

fn resolver(configuration: &str) -> Value {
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
        "nameservers": values("nameserver"), "ip4_nameservers": v4, "ip6_nameservers": v6, "sortlist": values("sortlist"),
        "domain": values("domain").pop().unwrap_or_default(), "search": values("search"), "options": values("options"),
    })
}

fn virtualization() -> &'static str {
    if ["/run/systemd/container", "/run/.containerenv", "/.dockerenv"]
        .iter()
        .any(|mark| Path::new(mark).exists())
    {
        return "container";
    }

    let firmware =
        text_of("/sys/class/dmi/id/sys_vendor") + &text_of("/sys/class/dmi/id/product_name");
    match HYPERVISORS.iter().find(|(word, _)| firmware.contains(word)) {
        Some((_, name)) => name,
        None if text_of("/proc/cpuinfo").contains(" hypervisor") => "virtual",
        None => "physical",
    }
}
