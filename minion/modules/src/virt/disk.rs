//! The items of the argument `disks`, and the creation of their images with `qemu-img`.
//!
//! **Invariant.** An image gets its name only when it is complete, and an existing file is never
//! changed.

use super::{Element, Virsh, disk_element, setting};
use crate::host::cannot;
use crate::paths::LastLink;
use crate::validate::checked_word;
use crate::{Access, Args, ArgumentError, FunctionError, Host, HostMut, Program, parameters};
use saltern_wire::catalog::Parameter;
use saltern_wire::{Decoder, Value};
use std::path::{Path, PathBuf};

/// The keys of an item of `disks`.
pub(super) const KEYS: &[Parameter] = parameters!(
    "name, size=None, format=None, model=None, device=None, pool=None, source_file=None, \
     image=None, overlay_image=False"
);

/// Salt's directory for images, unless the setting `virt:images` names another place.
const DEFAULT_DIRECTORY: &str = "/srv/salt-images";

/// A disk or drive that a domain should have.
#[derive(Clone)]
pub(super) struct Disk {
    /// The `<disk>` element, in which the target has no name yet.
    pub(super) element: Element,
    /// The path of the image, or `None` for an empty drive.
    path: Option<PathBuf>,
    format: String,
    size_mib: Option<u64>,
    /// The URL or path of the image from which a missing one is made.
    template: Option<String>,
    /// Whether a new image holds only its differences from the template.
    is_overlay: bool,
}

impl Disk {
    /// Reads an item of the `disks` of the domain called `domain`, and chooses the path of its
    /// image as Salt does.
    pub(super) fn read(
        host: &Host,
        virsh: &Virsh,
        domain: &str,
        item: &Args,
    ) -> Result<Self, FunctionError> {
        let device = item.choice("device", &["disk", "cdrom", "floppy"])?.unwrap_or("disk");
        let (default_bus, default_format) = match device {
            "cdrom" => ("ide", "raw"),
            "floppy" => ("fdc", "raw"),
            _ => ("virtio", "qcow2"),
        };
        let bus = item.non_empty_line("model")?.unwrap_or(default_bus.into());
        let format = item.clone().with_default("format", default_format).word("format", "")?;
        let mut element = disk_element(device, &bus, &format);

        // `pool` is a directory or the name of a storage pool.
        let pool = item.non_empty_line("pool")?.or_else(|| setting(host, "virt:images"));
        let pool = pool.unwrap_or(DEFAULT_DIRECTORY.into());
        let name = format!("{domain}_{}", item.word("name", "._- ")?);
        let path = match item.non_empty_line("source_file")? {
            Some(file) if file.starts_with('/') => Some(file),
            None if device != "disk" => None,
            None if pool.starts_with('/') => {
                Some(format!("{}/{name}.{format}", pool.trim_end_matches('/')))
            }
            Some(file) if pool.starts_with('/') => {
                let problem = format!("the source_file {file:?} must be an absolute path");
                return Err(ArgumentError(problem).into());
            }
            volume => {
                let volume = checked_word("source_file", &volume.unwrap_or(name), "._-+:@ ")?;
                element.set("type", "volume");
                element
                    .children
                    .push(Element::new("source", &[("pool", &pool), ("volume", &volume)]));
                Some(format!("{}/{volume}", virsh.pool_directory(host, &pool)?))
            }
        };
        if let (Some(path), None) = (&path, element.find("source")) {
            element.child_mut("source").set("file", path);
        }

        Ok(Self {
            element,
            path: path.map(Into::into),
            format,
            size_mib: item.integer("size")?,
            template: item.non_empty_line("image")?,
            is_overlay: item.flag("overlay_image", false)?,
        })
    }

    /// Creates the disk's image unless it exists, and makes it known to its storage pool.
    pub(super) fn provide(
        &self,
        host: &HostMut,
        virsh: &Virsh,
        saltenv: &str,
    ) -> Result<(), FunctionError> {
        let Some(path) = &self.path else { return Ok(()) };

        if host.metadata(path)?.is_none() {
            let partial = path.with_added_extension("saltern-new");
            host.create_dirs(path.parent().unwrap_or(path))?;
            host.remove(&partial)?;

            if let Err(error) = self.write_image(host, &partial, saltenv) {
                host.remove(&partial)?;
                return Err(cannot("create", path)(error));
            }
            host.open_existing(&partial)?.sync_all().map_err(cannot("write", &partial))?;
            host.change_at("rename", &partial, |partial| {
                partial.rename(&host.resolver().locate(path, LastLink::Keep)?)
            })?;
        }

        match self.element.get("source@pool") {
            Some(pool) => virsh.execute(host, &["pool-refresh", "--pool", pool]),
            None => Ok(()),
        }
    }

    /// Writes a new image to `path`. Only its owner may read it, because libvirt gives an image to
    /// QEMU's user when the domain starts.
    fn write_image(&self, host: &HostMut, path: &Path, saltenv: &str) -> Result<(), FunctionError> {
        host.write(path, "", 0o600)?;
        let qemu_img = |command| host.tool(command).arg(&self.format);
        let on_image = |program: Program| program.path_arg("", host.path(path), Access::Open);
        let size = self.size_mib.map(|size| format!("{size}M"));

        let Some(template) = &self.template else {
            let size = size.ok_or(ArgumentError("the disk needs a size or an image".into()))?;
            return host.execute(&on_image(qemu_img("qemu-img create -q -f")).arg(size));
        };

        let template = host.fetch(template, saltenv)?;
        let program = if self.is_overlay {
            let chain = backing_chain(host, template.path())?;
            qemu_img("qemu-img create -q -f")
                .args(["-F", chain[0]["format"].as_str().unwrap_or_default(), "-b"])
                .path_arg("", template.path(), Access::ByName)
        } else {
            qemu_img("qemu-img convert -O").path_arg("", template.path(), Access::Open)
        };
        host.execute(&on_image(program))?;

        let Some(size) = size else { return Ok(()) };
        host.execute(&on_image(qemu_img("qemu-img resize -q -f")).arg(size))
    }
}

/// Returns a list with `qemu-img`'s descriptions of the image at the real path `image` and of the
/// images on which it is based.
pub(super) fn backing_chain(host: &Host, image: &Path) -> Result<Value, FunctionError> {
    let program = host.tool("qemu-img info --force-share --backing-chain --output=json --");
    let output = host.output(&program.path_arg("", image, Access::ByName))?;
    Decoder::RETURN.json(&output).map_err(cannot("describe", image))
}
