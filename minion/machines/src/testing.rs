//! Values that the tests of all drivers need.

use crate::driver::NewMachine;
use crate::settings::Settings;
use saltern_modules::{Context, HostMut, NoTree};
use saltern_system::clock::SystemClock;
use saltern_wire::cloud::{MachineId, Tag};
use saltern_wire::{ClusterId, MinionId, Value};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

/// The cluster in the tag of each [`new_machine`].
pub(crate) const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);

/// Returns the host of the minion `cloud-1`, which treats `root` as `/`.
pub(crate) fn host(root: &Path) -> HostMut {
    let context = Context {
        id: MinionId::new("cloud-1").unwrap(),
        job: None,
        grains: Arc::default(),
        clock: Arc::new(SystemClock::new()),
        output_bytes_max: 1 << 20,
        reference: Default::default(),
    };
    HostMut::new(context, root, Rc::new(NoTree))
}

/// Returns settings with the keys of the JSON object `keys`.
pub(crate) fn settings(keys: Value) -> Settings {
    Settings::new("test", serde_json::from_value(keys).unwrap())
}

/// Returns a machine without user data, whose id is derived from `name`.
pub(crate) fn new_machine(name: &str) -> NewMachine {
    let id = *blake3::hash(name.as_bytes()).as_bytes().first_chunk().unwrap();
    NewMachine {
        tag: Tag { cluster: CLUSTER, machine: MachineId::from_bytes(id) },
        name: MinionId::new(name).unwrap(),
        profile: "web".into(),
        island: None,
        user_data: None,
        script: None,
    }
}
