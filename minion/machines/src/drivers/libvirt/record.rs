//! The element of a domain's `<metadata>` that marks the domain as ours.
//!
//! **Invariant.** A record counts only in the domain whose UUID is the id of its machine. Programs
//! such as `virt-clone` copy the metadata to domains that Saltern has not created.

use saltern_modules::virt::{Domain, Element};
use saltern_modules::{FunctionError, Host};
use saltern_wire::MinionId;
use saltern_wire::cloud::{MachineId, Tag};

/// The path of the record in a domain's definition.
pub(super) const PATH: &str = "metadata/saltern:machine";

/// The facts about a machine that are stored in its domain.
pub(super) struct Record {
    pub(super) tag: Tag,
    pub(super) name: MinionId,
    pub(super) profile: String,
    pub(super) island: Option<String>,
    /// The name of the cloud image or of the base domain.
    pub(super) image: String,
    /// The source of addresses for `virsh domifaddr`.
    pub(super) ip_source: String,
    /// The pool and the name of each volume that is created for the machine.
    pub(super) volumes: Vec<(String, String)>,
    /// Whether all volumes have been written.
    pub(super) is_complete: bool,
}

impl Record {
    /// Returns the record of `domain`, or `None` if Saltern has not created the domain.
    pub(super) fn of(host: &Host, domain: &Domain) -> Result<Option<Self>, FunctionError> {
        let record = domain.definition(host)?.find(PATH).and_then(Self::from_element);
        Ok(record.filter(|record| has_uuid_of(domain, record.tag.machine)))
    }

    pub(super) fn to_element(&self) -> Element {
        let mut element = Element::new(
            "saltern:machine",
            &[
                ("xmlns:saltern", "urn:saltern:machine"),
                ("tag", &self.tag.to_string()),
                ("name", self.name.as_str()),
                ("profile", &self.profile),
                ("image", &self.image),
                ("ip-source", &self.ip_source),
                ("complete", if self.is_complete { "yes" } else { "no" }),
            ],
        );
        if let Some(island) = &self.island {
            element.set("island", island);
        }

        for (pool, name) in &self.volumes {
            element
                .children
                .push(Element::new("saltern:volume", &[("pool", pool), ("name", name)]));
        }
        element
    }

    fn from_element(element: &Element) -> Option<Self> {
        let volume =
            |volume: &Element| Some((volume.get("@pool")?.into(), volume.get("@name")?.into()));
        Some(Self {
            tag: Tag::parse(element.get("@tag")?)?,
            name: element.get("@name")?.parse().ok()?,
            profile: element.get("@profile")?.into(),
            island: element.get("@island").map(Into::into),
            image: element.get("@image")?.into(),
            ip_source: element.get("@ip-source")?.into(),
            volumes: element.children.iter().filter_map(volume).collect(),
            is_complete: element.get("@complete")? == "yes",
        })
    }
}

/// Returns whether the UUID of `domain` has the same 128 bits as `machine`.
pub(super) fn has_uuid_of(domain: &Domain, machine: MachineId) -> bool {
    domain.uuid.replace('-', "") == machine.to_string()
}
