//! Derives the definition and the volumes of a new machine from its cloud image or base domain.
//!
//! **Invariant.** The name of each new volume contains the id of its machine, so no other volume
//! can have it.

use super::profile::{CloneStrategy, Profile, Template};
use super::record::{self, Record};
use crate::driver::NewMachine;
use saltern_modules::virt::{
    DomainState, Element, Virsh, Volume, disk_element, free_target, new_domain,
};
use saltern_modules::{FunctionError, HostMut};

/// The storage pool that libvirt's own tools use unless they are given another.
const DEFAULT_POOL: &str = "default";

/// A domain and its volumes, before they are created.
pub(super) struct Blueprint {
    pub(super) record: Record,
    /// The volume for the user data, if the machine has any.
    pub(super) seed: Option<Volume>,
    /// The definition without the record.
    domain: Element,
    disks: Vec<DiskCopy>,
}

/// A disk of the new machine, and the volume from which it is made.
struct DiskCopy {
    original: Volume,
    copy: Volume,
    /// The format of the original, according to the domain that uses it.
    format: String,
}

impl Blueprint {
    /// Reads the template of `profile`, and describes a copy of it for `machine`.
    ///
    /// Fails if the template does not exist, or has a disk that cannot be copied.
    pub(super) fn new(
        host: &HostMut,
        virsh: &Virsh,
        machine: &NewMachine,
        profile: &Profile,
    ) -> Result<Self, FunctionError> {
        let pool = profile.pool.as_deref();
        let (mut domain, template) = match &profile.template {
            Template::Image(name) => {
                (image_domain(host, virsh, pool.unwrap_or(DEFAULT_POOL), name)?, name)
            }
            Template::Domain(name) => (base_domain(host, virsh, name)?, name),
        };
        domain.child_mut("name").text = machine.name.to_string();
        domain.child_mut("uuid").text = machine.tag.machine.to_string();
        profile.hardware.apply(&mut domain);

        let new_volume = |default_pool: &str, suffix: &str| -> Result<Volume, FunctionError> {
            let pool = pool.unwrap_or(default_pool);
            let name = format!("{}-{}-{suffix}", machine.name, machine.tag.machine);
            let path = format!("{}/{name}", virsh.pool_directory(host, pool)?);
            Ok(Volume { pool: pool.into(), name, path })
        };

        let mut disks = Vec::new();
        for disk in
            domain.child_mut("devices").children.iter_mut().filter(|device| needs_copy(device))
        {
            let target = disk.get("target@dev").unwrap_or_default();
            let original = find_volume(host, virsh, |volume| volume.is_source_of(disk))?
                .ok_or_else(|| {
                    FunctionError::Failed(format!(
                        "the disk {target} of {template} is in no active storage pool; define a \
                     pool for its directory"
                    ))
                })?;
            let copy = new_volume(&original.pool, &format!("{target}.qcow2"))?;
            let format = disk.get("driver@type").unwrap_or("raw").into();

            set_source(disk, &copy);
            disk.child_mut("driver").set("type", "qcow2");
            disks.push(DiskCopy { original, copy, format });
        }
        let Some(first_disk) = disks.first() else {
            return Err(FunctionError::Failed(format!(
                "the base domain {template} has no writable disk; choose another base_domain"
            )));
        };

        // The seed is a disk, because the kernels of some cloud images have no driver for CD
        // drives.
        let mut seed = None;
        if machine.user_data.is_some() {
            let volume = seed.insert(new_volume(&first_disk.copy.pool, "seed.iso")?);
            add_disk(&mut domain, volume, "raw", &["readonly"])?;
        }

        // Without a source of random bytes, a minion can wait for minutes to make its key.
        if domain.find("devices/rng").is_none() {
            let backend = Element::new("backend", &[("model", "random")]).with_text("/dev/urandom");
            let rng = Element::new("rng", &[("model", "virtio")]).with([backend]);
            domain.child_mut("devices").children.push(rng);
        }

        let volumes = disks.iter().map(|disk| &disk.copy).chain(&seed);
        let record = Record {
            tag: machine.tag,
            name: machine.name.clone(),
            profile: machine.profile.clone(),
            island: machine.island.clone(),
            image: template.clone(),
            ip_source: profile.ip_source.into(),
            volumes: volumes.map(|volume| (volume.pool.clone(), volume.name.clone())).collect(),
            is_complete: false,
        };
        Ok(Self { record, seed, domain, disks })
    }

    /// Returns the definition of the domain, with the record in it.
    pub(super) fn definition(&self) -> Element {
        let mut domain = self.domain.clone();
        domain.child_mut("metadata").children.push(self.record.to_element());
        domain
    }

    /// Creates the volumes of the disks.
    pub(super) fn copy_disks(
        &self,
        host: &HostMut,
        virsh: &Virsh,
        profile: &Profile,
    ) -> Result<(), FunctionError> {
        for (index, DiskCopy { original, copy, format }) in self.disks.iter().enumerate() {
            let description = virsh.volume_xml(host, original)?;

            // A pool guesses formats from headers. A guest can write any header to a raw disk, and
            // libvirt would then copy the files of the hypervisor that this header names.
            if format == "raw"
                && let Some(guess @ ("qcow" | "qcow2" | "qed" | "vmdk")) =
                    description.get("target/format@type")
            {
                return Err(FunctionError::Failed(format!(
                    "the base domain uses {} as a raw disk, but it has a {guess} header; correct \
                     the disk's driver type, or choose another base_domain",
                    original.name
                )));
            }

            let original_bytes = description
                .get("capacity")
                .and_then(|bytes| bytes.parse().ok())
                .unwrap_or_default();
            let bytes = profile.disk_bytes.filter(|_| index == 0).unwrap_or(original_bytes);
            if bytes < original_bytes {
                return Err(FunctionError::Failed(format!(
                    "disk_size is smaller than {}; set it to at least {} (MiB)",
                    original.name,
                    original_bytes.div_ceil(1 << 20)
                )));
            }

            let volume = volume_element(copy, "qcow2", original_bytes);
            match profile.clone_strategy {
                CloneStrategy::Full => {
                    let words = ["vol-create-from", "--pool", &copy.pool, "--vol", &original.path];
                    virsh.submit(host, &words, &volume)?;
                }
                CloneStrategy::Quick => {
                    let backing = Element::new("backingStore", &[]).with([
                        Element::new("path", &[]).with_text(&original.path),
                        Element::new("format", &[("type", format)]),
                    ]);
                    virsh.submit(
                        host,
                        &["vol-create", "--pool", &copy.pool],
                        &volume.with([backing]),
                    )?;
                }
            }

            if bytes > original_bytes {
                virsh.execute(host, &["vol-resize", &copy.path, &bytes.to_string()])?;
            }
        }
        Ok(())
    }
}

/// Returns the XML that creates `volume` with `format` and a size of `bytes`. Only the volume's
/// owner can read it.
pub(super) fn volume_element(volume: &Volume, format: &str, bytes: u64) -> Element {
    let mut element = Element::new("volume", &[]);
    element.child_mut("name").text = volume.name.clone();
    element.child_mut("capacity").text = bytes.to_string();
    element.child_mut("allocation").text = "0".into();

    let target = element.child_mut("target");
    target.child_mut("format").set("type", format);
    target.child_mut("permissions").child_mut("mode").text = "0600".into();
    if format == "qcow2" {
        // libvirt's default is an older version, which cannot discard blocks.
        target.child_mut("compat").text = "1.1".into();
    }
    element
}

/// Returns a definition whose only disk is the cloud image `name` of `pool`.
fn image_domain(
    host: &HostMut,
    virsh: &Virsh,
    pool: &str,
    name: &str,
) -> Result<Element, FunctionError> {
    let image = find_volume(host, virsh, |volume| volume.pool == pool && volume.name == name)?;
    let image = image.ok_or_else(|| {
        FunctionError::Failed(format!(
            "there is no image {name} in an active storage pool {pool}; `virsh vol-list {pool}` \
             lists the images"
        ))
    })?;

    // libvirt calls a raw image `iso` if it can also boot from a CD.
    let description = virsh.volume_xml(host, &image)?;
    let format = description.get("target/format@type").filter(|format| *format != "iso");
    let mut domain = new_domain(host, virsh, name, None)?;
    add_disk(&mut domain, &image, format.unwrap_or("raw"), &[])?;

    // Cloud images expect a serial console and a display adapter, and some need more instructions
    // than QEMU's default processor has.
    domain.child_mut("devices").child_mut("serial").set("type", "pty");
    domain.child_mut("devices").child_mut("video").child_mut("model").set("type", "vga");
    if domain.get("@type") == Some("kvm") {
        domain.child_mut("cpu").set("mode", "host-model");
    }
    Ok(domain)
}

/// Returns the definition of the domain `name`, without the parts that must differ in a copy.
fn base_domain(host: &HostMut, virsh: &Virsh, name: &str) -> Result<Element, FunctionError> {
    let base = virsh.domain(host, name)?;
    let mut domain = base.definition(host)?;
    if domain.find(record::PATH).is_some() {
        return Err(FunctionError::Failed(format!(
            "the base domain {name} is a machine of a cluster, and a copy would have its key; \
             choose another base_domain"
        )));
    }
    if base.state(host)? != DomainState::Off {
        return Err(FunctionError::Failed(format!(
            "the base domain {name} is active, so its disks cannot be copied; shut it down"
        )));
    }

    // libvirt generates new firmware variables, addresses and sockets.
    domain.remove(&["genid"]);
    domain.child_mut("os").remove(&["nvram"]);
    for device in &mut domain.child_mut("devices").children {
        match device.name.as_str() {
            "interface" => device.remove(&["mac", "target"]),
            "channel" if device.get("source@mode") == Some("bind") => device.remove(&["source"]),
            _ => {}
        }
    }
    Ok(domain)
}

/// Returns the first volume that `is_wanted`, or `None` if no active pool has one.
fn find_volume(
    host: &HostMut,
    virsh: &Virsh,
    is_wanted: impl Fn(&Volume) -> bool,
) -> Result<Option<Volume>, FunctionError> {
    if let Some(volume) = virsh.all_volumes(host)?.into_iter().find(&is_wanted) {
        return Ok(Some(volume));
    }

    // libvirt does not notice a file that an operator has copied into the directory of a pool.
    for pool in virsh.pools(host)? {
        virsh.execute(host, &["pool-refresh", "--pool", &pool])?;
    }
    Ok(virsh.all_volumes(host)?.into_iter().find(is_wanted))
}

/// Returns whether `device` is a disk that two domains cannot share.
fn needs_copy(device: &Element) -> bool {
    let has = |name| device.find(name).is_some();
    device.name == "disk" && has("source") && !has("readonly") && !has("shareable")
}

/// Adds `volume` to `domain` as a virtio disk. `flags` are the names of further, empty elements.
fn add_disk(
    domain: &mut Element,
    volume: &Volume,
    format: &str,
    flags: &[&str],
) -> Result<(), FunctionError> {
    let mut disk = disk_element("disk", "virtio", format)
        .with(flags.iter().map(|flag| Element::new(flag, &[])));
    disk.child_mut("target").set("dev", &free_target(domain, "virtio")?);
    set_source(&mut disk, volume);
    domain.child_mut("devices").children.push(disk);
    Ok(())
}

/// Makes `disk` use `volume`. It is named by its path, because libvirt writes no AppArmor rule for
/// a volume that is named by its pool.
fn set_source(disk: &mut Element, volume: &Volume) {
    disk.remove(&["source", "backingStore"]);
    disk.set("type", "file");
    disk.child_mut("source").set("file", &volume.path);
}
