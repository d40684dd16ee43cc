//! The functions that describe physical volumes, volume groups and logical volumes.

use crate::{Access, Args, Function, FunctionError, FunctionResult, Host};
use saltern_wire::{Map, Value};

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("lvm.lvdisplay", |host, args| {
        Ok(Value::Object(LOGICAL.read(host, args.non_empty_line("lvname")?)?).into())
    }),
    Function::reads("lvm.pvdisplay", pvdisplay),
    Function::reads("lvm.vgdisplay", |host, args| {
        Ok(Value::Object(GROUPS.read(host, args.non_empty_line("vgname")?)?).into())
    }),
];

/// A command that prints one line for each object, with fields that are separated by colons.
pub(super) struct Listing {
    command: &'static str,
    /// The keys under which Salt returns the fields.
    keys: &'static [&'static str],
}

const PHYSICAL: Listing = Listing {
    command: "lvm pvdisplay --colon",
    keys: &[
        "Physical Volume Device",
        "Volume Group Name",
        "Physical Volume Size (kB)",
        "Internal Physical Volume Number",
        "Physical Volume Status",
        "Physical Volume (not) Allocatable",
        "Current Logical Volumes Here",
        "Physical Extent Size (kB)",
        "Total Physical Extents",
        "Free Physical Extents",
        "Allocated Physical Extents",
    ],
};

pub(super) const GROUPS: Listing = Listing {
    command: "lvm vgdisplay --colon",
    keys: &[
        "Volume Group Name",
        "Volume Group Access",
        "Volume Group Status",
        "Internal Volume Group Number",
        "Maximum Logical Volumes",
        "Current Logical Volumes",
        "Open Logical Volumes",
        "Maximum Logical Volume Size",
        "Maximum Physical Volumes",
        "Current Physical Volumes",
        "Actual Physical Volumes",
        "Volume Group Size (kB)",
        "Physical Extent Size (kB)",
        "Total Physical Extents",
        "Allocated Physical Extents",
        "Free Physical Extents",
        "UUID",
    ],
};

pub(super) const LOGICAL: Listing = Listing {
    command: "lvm lvdisplay --colon",
    keys: &[
        "Logical Volume Name",
        "Volume Group Name",
        "Logical Volume Access",
        "Logical Volume Status",
        "Internal Logical Volume Number",
        "Open Logical Volumes",
        "Logical Volume Size",
        "Current Logical Extents Associated",
        "Allocated Logical Extents",
        "Allocation Policy",
        "Read Ahead Sectors",
        "Major Device Number",
        "Minor Device Number",
    ],
};

impl Listing {
    /// Returns the fields of the object `name`, or of all objects, by their names. The result is
    /// empty if there is no such object.
    ///
    /// Fails if LVM cannot list the objects of this kind.
    pub(super) fn read(&self, host: &Host, name: Option<String>) -> Result<Map, FunctionError> {
        let all = host.tool(self.command);
        let text = match name {
            None => host.output(&all)?,
            Some(name) => {
                let device = name.starts_with('/').then_some(&name);
                let one = all.clone().arg("--").arg(&name).uses(device, Access::ByName);
                let output = host.query(&one)?;
                if output.retcode != 0 {
                    return host.output(&all).map(|_| Map::new());
                }
                output.stdout
            }
        };

        let mut objects = Map::new();
        for line in text.lines() {
            // Shorter lines are remarks, such as the one about a volume without a group.
            let fields: Vec<&str> = line.trim().split(':').collect();
            if fields.len() >= self.keys.len() {
                let name = fields[0].to_owned();
                objects.insert(name, self.keys.iter().copied().zip(fields).collect());
            }
        }
        Ok(objects)
    }
}

fn pvdisplay(host: &Host, args: &Args) -> FunctionResult {
    let resolves_links = args.flag("real", false)?;

    let mut volumes = Map::new();
    for (mut device, mut fields) in PHYSICAL.read(host, args.non_empty_line("pvname")?)? {
        if resolves_links {
            device = host.resolve(&device).display().to_string();
            fields["Real Physical Volume Device"] = device.as_str().into();
        }
        volumes.insert(device, fields);
    }
    Ok(Value::Object(volumes).into())
}
