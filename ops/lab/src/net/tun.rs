//! A TUN device: a network interface whose packets this process reads and writes. The only code of
//! this crate that is not memory-safe by construction.

use rustix::ioctl::{Opcode, Setter, ioctl};
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;

/// `TUNSETIFF` (linux/if_tun.h: `_IOW('T', 202, int)`).
const TUNSETIFF: Opcode = 0x4004_54ca;

/// `IFF_TUN | IFF_NO_PI`: whole IP packets, nothing before them.
const FLAGS: u16 = 0x1001;

/// Bytes of an interface's name in `struct ifreq`, with the zero at its end.
const NAME_BYTES: usize = 16;

/// Bytes of `struct ifreq`.
const REQUEST_BYTES: usize = 40;

/// Makes the device `name` in this process's namespace. It goes when the file is closed, wherever
/// it was moved meanwhile. Reads and writes do not wait.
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
            format!("{name:?} is too long for an interface"),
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
