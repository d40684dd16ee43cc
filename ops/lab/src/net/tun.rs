//! Creates a TUN device: a network interface whose packets this process reads and writes. This is
//! the crate's only unsafe code.

use rustix::ioctl::{Opcode, Setter, ioctl};
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;

/// The ioctl that creates a TUN device (`_IOW('T', 202, int)` in linux/if_tun.h).
const TUNSETIFF: Opcode = 0x4004_54ca;

/// The device flags `IFF_TUN | IFF_NO_PI`, which select plain IP packets without an extra header.
const FLAGS: u16 = 0x1001;

/// The size of the interface name in `struct ifreq`, in bytes, including the terminating NUL.
const NAME_BYTES: usize = 16;

/// The size of `struct ifreq`, in bytes.
const REQUEST_BYTES: usize = 40;

/// Creates the TUN device `name` in this process's network namespace, and returns it as a
/// non-blocking file. Closing the file removes the device, even if it was moved to another
/// namespace.
///
/// Fails if the name is too long or the device cannot be created.
#[allow(
    unsafe_code,
    reason = "no safe wrapper exists for this ioctl, and without it no process holds a network \
              interface"
)]
pub(super) fn open(name: &str) -> std::io::Result<File> {
    let non_blocking = i32::try_from(rustix::fs::OFlags::NONBLOCK.bits()).unwrap_or_default();
    let device =
        File::options().read(true).write(true).custom_flags(non_blocking).open("/dev/net/tun")?;
    let mut request = [0_u8; REQUEST_BYTES];

    let bytes = name.as_bytes();
    if bytes.len() >= NAME_BYTES {
        return Err(std::io::Error::new(
            std::io::ErrorKind::InvalidInput,
            format!("network interface name {name:?} is too long"),
        ));
    }

    request[..bytes.len()].copy_from_slice(bytes);
    request[NAME_BYTES..NAME_BYTES + 2].copy_from_slice(&FLAGS.to_ne_bytes());

    // SAFETY: TUNSETIFF reads one `struct ifreq` through the pointer that `Setter` passes: 40 bytes
    // on every 64-bit Linux, as many as `request` has, which lives for the whole call. What the
    // kernel writes back goes into the same bytes.
    unsafe { ioctl(&device, Setter::<TUNSETIFF, [u8; REQUEST_BYTES]>::new(request)) }?;
    Ok(device)
}
