//! The states for logical volumes.

use super::{
    LVCREATE_OPTIONS, NAME_CHARS, creation, creation_options, display, extent_bytes_of, find_row,
    parse_bytes,
};
use crate::blockdev::content_of;
use crate::pending_step::PendingStep;
use crate::validate::{checked_word, human_to_bytes};
use crate::{Access, Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, Program};
use serde_json::json;

const SECTOR_BYTES: u64 = 512;

/// The smallest `size`. A smaller one has the wrong unit, and must not shrink a volume.
const SIZE_BYTES_MIN: f64 = 1024.0 * 1024.0;

/// The size that a state requests.
enum Size {
    Bytes(u64),
    Extents(u64),
    /// A share such as `100%FREE`, which applies only when the volume is created.
    Share(String),
}

/// A logical volume that exists.
struct Volume {
    /// The name with that of the group, as in `data/logs`.
    full_name: String,
    uuid: String,
    bytes: u64,
}

/// Checks `lvm.lv_present`.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    // With `snapshot`, the argument `name` is the origin.
    let is_snapshot = args.non_empty("snapshot").is_some();
    let name = args.word(if is_snapshot { "snapshot" } else { "name" }, NAME_CHARS)?;
    let subject = format!("Logical Volume {name}");
    let size = requested_size(args)?;

    // The place of a thin volume is `GROUP/POOL`.
    let place = args.word("vgname", &format!("{NAME_CHARS}/"))?;
    let group = checked_word("vgname", place.split('/').next().unwrap_or_default(), NAME_CHARS)?;
    let Some(extent_bytes) = extent_bytes_of(host, &group)? else {
        return CheckOutcome::missing_prerequisite(format!("Volume Group {group} does not exist"));
    };

    let Some(volume) = find(host, &group, &name)? else {
        let create = creation_command(host, &name, &place, size, args)?;
        return creation(subject, create, &display::LOGICAL, format!("{group}/{name}"));
    };

    let wanted_bytes = match size {
        Some(Size::Bytes(bytes)) => bytes,
        Some(Size::Extents(count)) => count.saturating_mul(extent_bytes),
        Some(Size::Share(_)) | None => volume.bytes,
    };

    // LVM rounds a size up to the same number of extents in each stripe.
    let stripes = args.integer::<u64>("stripes")?.unwrap_or(1).max(1);
    let excess = volume.bytes.checked_sub(wanted_bytes);
    let fits = excess.is_some_and(|bytes| bytes < extent_bytes.saturating_mul(stripes));
    resize(host, &subject, &volume, (!fits).then_some(wanted_bytes), args)
}

/// Checks `lvm.lv_absent`.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let name = args.word("name", NAME_CHARS)?;
    let subject = format!("Logical Volume {name}");
    let Some(volume) = find(host, &args.word("vgname", NAME_CHARS)?, &name)? else {
        return CheckOutcome::in_sync(format!("{subject} already absent"));
    };

    let remove = host.tool("lvm lvremove --yes").arg(volume.full_name);
    let changes = json!({"removed": format!("Logical volume \"{name}\" successfully removed")});
    CheckOutcome::known_change(&subject, "removed", changes, move |host| host.execute(&remove))
}

fn find(host: &Host, group: &str, name: &str) -> Result<Option<Volume>, FunctionError> {
    let wanted = format!("{group}/{name}");
    let columns = ["lv_full_name", "lv_uuid", "lv_size"];
    let row = find_row(host, "lvs", columns, &wanted, |row| row[0] == wanted)?;
    let Some([full_name, uuid, size]) = row else { return Ok(None) };
    Ok(Some(Volume { full_name, uuid, bytes: parse_bytes(&size)? }))
}

/// Reads the argument `size` or `extents`. Returns `None` if neither is set.
fn requested_size(args: &Args) -> Result<Option<Size>, ArgumentError> {
    let Some(argument) = args.at_most_one(&["size", "extents"])? else { return Ok(None) };
    let text = args.required_text(argument)?;
    if text == "0" {
        return Ok(None);
    }

    let size = if argument == "size" {
        let bytes = match text.strip_suffix(['s', 'S']) {
            Some(count) => human_to_bytes(count, "b", false).map(|n| n * SECTOR_BYTES as f64),
            None => human_to_bytes(&text, "m", false),
        };
        bytes.filter(|bytes| *bytes >= SIZE_BYTES_MIN).map(|bytes| Size::Bytes(bytes as u64))
    } else if text.contains('%') {
        Some(Size::Share(text.clone()))
    } else {
        // To LVM, a sign would mean a relative size.
        text.parse().ok().filter(|_| !text.starts_with('+')).map(Size::Extents)
    };
    size.map(Some).ok_or_else(|| {
        ArgumentError(format!(
            "invalid {argument} {text:?}; use a size such as 10G, or extents such as 250 or 50%FREE"
        ))
    })
}

/// Builds the command that creates the volume `name` in `place`, which is a group or a thin pool.
fn creation_command(
    host: &Host,
    name: &str,
    place: &str,
    size: Option<Size>,
    args: &Args,
) -> Result<Program, ArgumentError> {
    let is_thin = args.flag("thinvolume", false)?;
    let is_pool = args.flag("thinpool", false)?;
    if is_thin && is_pool {
        return Err(ArgumentError("set only one of thinvolume and thinpool".into()));
    }

    let size_option = match (size, is_thin) {
        (Some(Size::Bytes(bytes)), true) => format!("--virtualsize={}", in_sectors(bytes)),
        (Some(Size::Bytes(bytes)), false) => format!("--size={}", in_sectors(bytes)),
        (Some(Size::Extents(count)), false) => format!("--extents={count}"),
        (Some(Size::Share(share)), false) => format!("--extents={share}"),
        (None, false) => return Err(ArgumentError("a new volume needs size or extents".into())),
        (_, true) => return Err(ArgumentError("a new thin volume needs size".into())),
    };
    let create = host
        .tool("lvm lvcreate")
        .args([if is_pool { "--thinpool" } else { "--name" }, name])
        .args(is_thin.then_some("--thin"))
        .arg(size_option)
        .args(creation_options(args, LVCREATE_OPTIONS)?);

    let create = if args.non_empty("snapshot").is_some() {
        create.arg("--snapshot").arg(format!("{place}/{}", args.word("name", NAME_CHARS)?))
    } else {
        create.arg(place)
    };
    let devices = args.items("pv")?;
    Ok(create.arg("--").args(&devices).uses(&devices, Access::ByName))
}

/// Returns the change that gives `volume` the size `new_bytes`. With `None`, the volume keeps its
/// size, and only a file system that an earlier run failed to grow needs a change.
fn resize(
    host: &Host,
    subject: &str,
    volume: &Volume,
    new_bytes: Option<u64>,
    args: &Args,
) -> CheckResult {
    let device = format!("/dev/{}", volume.full_name);
    let force = args.flag("force", false)?;
    let resizes_file_system = args.flag("resizefs", false)?;

    if new_bytes.is_some_and(|bytes| bytes < volume.bytes) {
        if !force {
            return Err(FunctionError::Failed(
                "To reduce a Logical Volume option 'force' must be True.".into(),
            ));
        }
        let content = content_of(host, &device)?;
        if let Some(content) = content.filter(|_| !resizes_file_system) {
            return Err(FunctionError::Failed(format!(
                "{device} holds {content}, which a smaller volume would cut off; set \
                 `resizefs: True`, or run lvreduce yourself"
            )));
        }
    }

    let unfinished = PendingStep::about(&format!("lvresize {}", volume.uuid));
    let program = match new_bytes {
        Some(bytes) => host
            .tool("lvm lvresize")
            .args(force.then_some("--force"))
            .args(resizes_file_system.then_some("--resizefs"))
            .arg(format!("--size={}", in_sectors(bytes)))
            .arg(&volume.full_name),
        None if resizes_file_system && unfinished.is_recorded(host) => {
            host.tool("fsadm resize").arg(&device)
        }
        None => return CheckOutcome::in_sync(format!("{subject} already present")),
    };

    let message = format!("Logical volume \"{device}\" successfully resized.");
    let changes = json!({"resized": {"Output from lvresize": message}});
    CheckOutcome::known_change(subject, "resized", changes, move |host| {
        unfinished.during(host, || host.execute(&program))
    })
}

/// Formats a size for LVM, which takes no fraction of a sector.
fn in_sectors(bytes: u64) -> String {
    format!("{}s", bytes.div_ceil(SECTOR_BYTES))
}
