//! The drivers, one for each kind of provider.

pub(crate) mod ec2;
mod guest;
pub(crate) mod libvirt;
pub(crate) mod lxc;
pub(crate) mod openstack;
pub(crate) mod program;
mod remote;
pub(crate) mod saltify;
