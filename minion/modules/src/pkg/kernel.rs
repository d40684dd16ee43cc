//! Compares the running kernel with the installed ones, and checks that a new one fits into
//! `/boot`.
//!
//! Kernels are found by their files, whose names have the release that `uname -r` prints. The names
//! and versions of their packages differ far more between distributions.

use super::version::VersionScheme;
use crate::host::cannot;
use crate::paths::LastLink;
use crate::{FunctionError, Host};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;

/// The locations of kernel images, each as the text before and after the release.
const IMAGE_PATHS: [(&str, &str); 4] = [
    ("/boot/vmlinuz-", ""),
    ("/boot/vmlinux-", ""),
    ("/boot/Image-", ""),
    ("/usr/lib/modules/", "/vmlinuz"),
];

/// The kinds of files that each kernel has in `/boot`: its image, its initial RAM disk and its
/// symbols. Each kind is a list of the beginnings of their names.
const BOOT_FILES: [&[&str]; 3] = [&["vmlinu", "Image"], &["initr"], &["System.map"]];

/// The least space that a kernel is assumed to need. Even those for virtual machines take this
/// much together with their initial RAM disk.
const KERNEL_BYTES_MIN: u64 = 16 << 20;

/// The files that container runtimes create.
const CONTAINER_MARKERS: [&str; 3] =
    ["/run/systemd/container", "/run/.containerenv", "/.dockerenv"];

/// An installed kernel.
struct Image {
    release: String,
    /// Whether the file was written after the host had booted.
    is_new: bool,
}

/// Returns the release of the running kernel. Fails if `/proc` cannot be read.
pub(super) fn running_release(host: &Host) -> Result<String, FunctionError> {
    Ok(match host.read_text("/proc/sys/kernel/osrelease")? {
        Some(release) => release.trim_end().into(),
        None => rustix::system::uname().release().to_string_lossy().into(),
    })
}

/// Returns whether the host is a container, whose reboot would not change the kernel.
pub(super) fn is_container(host: &Host) -> bool {
    matches!(host.grain("virtual"), Some("container" | "systemd-nspawn" | "openvzve"))
        || CONTAINER_MARKERS.iter().any(|marker| host.is_file(marker))
}

/// Returns the reason why the running kernel is outdated, or `None` if it is not.
pub(super) fn reboot_reason(host: &Host) -> Result<Option<String>, FunctionError> {
    if is_container(host) {
        return Ok(None);
    }
    Ok(compare_images(&running_release(host)?, &installed_images(host)?))
}

/// Returns whether `version` of the package `name` is a part of the kernel with this `release`.
pub(super) fn is_part_of(release: &str, name: &str, version: &str) -> bool {
    // Debian has the release in the name, as in `linux-image-6.1.0-18-amd64`.
    if name.contains(release) {
        return true;
    }

    // RPM has it in the version. Red Hat's release adds the architecture, and SUSE's version adds
    // the number of the build.
    let version = format!("{}.", version.split_once(':').map_or(version, |(_, rest)| rest));
    let (number, _) = split_release(release);
    let number = format!("{number}.");
    name.starts_with("kernel") && (number.starts_with(&version) || version.starts_with(&number))
}

/// Fails unless `/boot` has room for the kernels in `packages`. Each is assumed to be a tenth
/// larger than the largest installed one. Old kernels make no room, because they are removed last.
pub(super) fn check_boot_space(host: &Host, packages: &[&str]) -> Result<(), FunctionError> {
    if packages.is_empty() || !host.is_dir("/boot") {
        return Ok(());
    }

    // A rescue image has every driver, and is built only once.
    let files = host.walk("/boot", 1)?;
    let largest = |prefixes: &&[&str]| {
        let of_kind = files.iter().filter(|(path, _)| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            prefixes.iter().any(|prefix| name.starts_with(prefix)) && !name.contains("rescue")
        });
        of_kind.map(|(_, metadata)| metadata.len()).max()
    };
    let kernel_bytes: u64 = BOOT_FILES.iter().filter_map(largest).sum();
    let needed_bytes = (kernel_bytes * 11 / 10).max(KERNEL_BYTES_MIN) * packages.len() as u64;

    let boot = host.resolver().handle("/boot".as_ref(), LastLink::Follow);
    let usage = boot
        .and_then(|boot| Ok(rustix::fs::fstatvfs(boot)?))
        .map_err(cannot("measure", "/boot"))?;
    let free_bytes = usage.f_bavail * usage.f_frsize;
    if free_bytes >= needed_bytes {
        return Ok(());
    }

    Err(FunctionError::Failed(format!(
        "/boot has {} MiB free, and about {} MiB are needed for {}; remove old kernels, for \
         example with pkg.autoremove, or enlarge /boot",
        free_bytes >> 20,
        needed_bytes.div_ceil(1 << 20),
        packages.join(", ")
    )))
}

fn installed_images(host: &Host) -> Result<Vec<Image>, FunctionError> {
    let statistics = host.read_text("/proc/stat")?.unwrap_or_default();
    let booted: Option<i64> =
        statistics.lines().find_map(|line| line.strip_prefix("btime ")?.parse().ok());

    let mut images = Vec::new();
    for (prefix, suffix) in IMAGE_PATHS {
        for path in host.glob(&format!("{prefix}[0-9]*{suffix}"))? {
            let Some(metadata) = host.metadata(&path)? else { continue };
            let path = path.to_string_lossy();
            images.push(Image {
                release: path.trim_start_matches(prefix).trim_end_matches(suffix).into(),
                is_new: booted.is_some_and(|booted| installed_unix_seconds(&metadata) > booted),
            });
        }
    }
    Ok(images)
}

/// Returns when a file was installed. Its modification time is that of the package's build.
fn installed_unix_seconds(metadata: &Metadata) -> i64 {
    let created = metadata.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    created.map_or(metadata.ctime(), |created| created.as_secs().cast_signed())
}

/// Returns the reason why `images` make the kernel with the release `running` outdated, if they do.
fn compare_images(running: &str, images: &[Image]) -> Option<String> {
    let compare = |left: &str, right: &str| {
        VersionScheme::Rpm.compare(split_release(left).0, split_release(right).0, false)
    };

    // A newer kernel of another flavour is usually not the one that the host boots. However, pacman
    // deletes the running kernel, and then any kernel that has arrived since is its successor.
    let (_, flavour) = split_release(running);
    let is_installed = images.iter().any(|image| image.release == running);
    let successors = images.iter().filter(|image| {
        let is_newer = compare(&image.release, running).is_gt();
        (is_newer && split_release(&image.release).1 == flavour) || (image.is_new && !is_installed)
    });
    if let Some(newest) = successors.max_by(|left, right| compare(&left.release, &right.release)) {
        return Some(format!("kernel {} is installed, but {running} is running", newest.release));
    }

    // Debian keeps the release if an update does not change the kernel's binary interface.
    let is_replaced = images.iter().any(|image| image.release == running && image.is_new);
    is_replaced.then(|| format!("kernel {running} has been updated since the host booted"))
}

/// Splits a release such as `6.1.0-18-cloud-amd64` into its number and its flavour.
fn split_release(release: &str) -> (&str, &str) {
    let Some((upstream, rest)) = release.split_once('-') else { return (release, "") };
    if !rest.starts_with(|c: char| c.is_ascii_digit()) {
        return (upstream, rest);
    }

    // Red Hat appends a flavour with `+`, or has it among the numbers.
    if let Some((build, flavour)) = rest.split_once(['-', '+']) {
        return (&release[..upstream.len() + 1 + build.len()], flavour);
    }
    (release, ["uek", ".rt"].into_iter().find(|flavour| rest.contains(flavour)).unwrap_or(""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_kernel_of_the_same_flavour_needs_a_reboot() {
        for (running, other, expected) in [
            ("6.1.0-9-amd64", "6.1.0-18-amd64", true),
            ("6.1.0-18-amd64", "6.1.0-9-amd64", false),
            ("6.1.0-9-amd64", "6.1.0-18-cloud-amd64", false),
            ("6.1.0-18-amd64", "6.12.9+bpo-amd64", true),
            ("6.12.38+deb13-amd64", "6.12.38+deb13.1-amd64", true),
            ("6.6.31+rpt-rpi-v8", "6.6.51+rpt-rpi-2712", false),
            ("5.15.0-91-generic", "5.15.0-101-generic", true),
            ("5.14.0-362.el9.x86_64", "5.14.0-362.8.1.el9_3.x86_64", true),
            ("5.14.0-362.el9.x86_64", "5.14.0-427.el9.x86_64+debug", false),
            ("5.14.0-362.el9.x86_64", "5.15.0-200.el9uek.x86_64", false),
            ("5.14.21-150500.55.7-default", "5.14.21-150500.55.39-default", true),
        ] {
            let images = [
                Image { release: running.into(), is_new: false },
                Image { release: other.into(), is_new: true },
            ];
            assert_eq!(compare_images(running, &images).is_some(), expected, "{running} {other}");
        }
    }

    #[test]
    fn a_kernel_that_is_not_installed_is_outdated_only_until_the_next_boot() {
        for is_new in [true, false] {
            let images = [Image { release: "6.9.8-arch2-1".into(), is_new }];
            assert_eq!(compare_images("6.9.7-arch1-1", &images).is_some(), is_new);
        }
    }

    #[test]
    fn the_packages_of_a_kernel_are_recognised() {
        for (release, name, version, expected) in [
            ("6.1.0-18-amd64", "linux-image-6.1.0-18-amd64", "6.1.76-1", true),
            ("6.1.0-18-amd64", "linux-image-6.1.0-17-amd64", "6.1.69-1", false),
            ("5.14.0-362.el9.x86_64", "kernel-core", "5.14.0-362.el9", true),
            ("5.14.0-362.el9.x86_64+debug", "kernel-debug", "1:5.14.0-362.el9", true),
            ("5.14.0-362.8.el9.x86_64", "kernel-core", "5.14.0-362.el9", false),
            ("5.14.21-150500.55.3-default", "kernel-default", "5.14.21-150500.55.3.1", true),
            ("5.14.21-150500.55.3-default", "kernel-default", "5.14.21-150500.55.39.1", false),
        ] {
            assert_eq!(is_part_of(release, name, version), expected, "{name} {version}");
        }
    }
}
