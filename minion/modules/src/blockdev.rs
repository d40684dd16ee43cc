//! The `blockdev.*` states, which create file systems and set the options of block devices.
//!
//! **Invariant.** A device is formatted only after a probe that succeeded. Unless the state has
//! `force`, that probe must have found neither a signature nor a partition table.

use crate::argument_names::resembles;
use crate::host::cannot;
use crate::validate::checked_word;
use crate::{
    Access, Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, Program,
    StateFunction, parameters, python,
};
use saltern_wire::Map;
use serde_json::json;
use std::os::unix::fs::FileTypeExt;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new(
        "blockdev.formatted",
        parameters!("name, fs_type='ext4', force=False, **kwargs"),
        formatted,
    ),
    StateFunction::new("blockdev.tuned", parameters!("name, **kwargs"), |host, args| {
        CheckOutcome::or_missing_prerequisite(tuned(host, args))
    }),
];

/// The exit code of `blkid` if it recognises nothing, or cannot read the device.
const BLKID_NOTHING_FOUND: i32 = 2;

/// Returns `text` as the path of a device. Fails unless it is absolute.
pub(crate) fn device_path(text: &str) -> Result<String, ArgumentError> {
    if !text.starts_with('/') {
        return Err(ArgumentError(format!("invalid device {text:?}; specify an absolute path")));
    }
    Ok(text.to_owned())
}

/// Returns what `device` holds, such as `ext4`, `LVM2_member` or `a gpt partition table`. Returns
/// `None` if it holds nothing that `blkid` knows.
///
/// Fails if the device cannot be read, or if it has signatures that contradict each other.
pub(crate) fn content_of(host: &Host, device: &str) -> Result<Option<String>, FunctionError> {
    let unknown = cannot::<FunctionError>("tell what is on", device);
    let path = host.path(device);

    // `-p` reads the device instead of blkid's cache.
    let output = host.query(&host.tool("blkid -p -o export").path_arg("", &path, Access::Open))?;
    if output.retcode != BLKID_NOTHING_FOUND || !output.stderr.is_empty() {
        let tags = output.checked().map_err(&unknown)?;
        let tag = |name: &str| tags.lines().find_map(|line| line.strip_prefix(name));
        let table = tag("PTTYPE=").map(|kind| format!("a {kind} partition table"));
        if let Some(content) = tag("TYPE=").map(str::to_owned).or(table) {
            return Ok(Some(content));
        }

        // An empty partition has only tags that describe its place. BusyBox has another format.
        if tag("DEVNAME=").is_none() {
            return Err(unknown(FunctionError::Failed("install the blkid of util-linux".into())));
        }
    }

    // blkid is silent about read errors.
    let read = host.tool("dd of=/dev/null bs=1M count=4").path_arg("if=", &path, Access::Open);
    host.output(&read).map_err(&unknown)?;
    Ok(None)
}

/// Returns the error for a state that would destroy the `content` of `device` without `force`.
pub(crate) fn occupied(device: &str, content: &str) -> FunctionError {
    FunctionError::Failed(format!("{device} holds {content}; set `force: True` to overwrite it"))
}

fn formatted(host: &Host, args: &Args) -> CheckResult {
    let device = device_path(&args.required_text("name")?)?;

    // `fs_type=None` must not select the default type.
    if args.was_passed("fs_type") {
        args.required_text("fs_type")?;
    }
    let fs_type = match args.text("fs_type")?.as_deref().unwrap_or("ext4") {
        // These are names of one mkfs program, whose result blkid calls `vfat`.
        "fat" | "msdos" => "vfat".to_owned(),
        other => checked_word("fs_type", other, "")?,
    };

    let Some(metadata) = host.metadata(&device)? else {
        return CheckOutcome::missing_prerequisite(format!("{device} does not exist"));
    };
    if !metadata.is_file() && !metadata.file_type().is_block_device() {
        return Err(cannot("format", &device)("it is neither a block device nor a file"));
    }

    let old = content_of(host, &device)?;
    if let Some(content) = &old {
        if *content == fs_type {
            return CheckOutcome::in_sync(format!("{device} already formatted with {fs_type}"));
        }
        if !args.flag("force", false)? {
            return Err(occupied(&device, content));
        }
    }

    let mkfs = mkfs_command(host, &fs_type, args)?.path_arg("", host.path(&device), Access::Open);
    if !host.has_tool(&format!("mkfs.{fs_type}")) {
        return CheckOutcome::missing_prerequisite(format!("mkfs.{fs_type} is not installed"));
    }

    let subject = device.clone();
    let verb = format!("formatted with {fs_type}");
    let changes = json!({"new": fs_type, "old": old.unwrap_or_default()});
    CheckOutcome::known_change(&subject, &verb, changes, move |host| {
        host.execute(&mkfs)?;

        let found = content_of(host, &device)?.unwrap_or_else(|| "nothing".into());
        if found != fs_type {
            return Err(FunctionError::Failed(format!(
                "blkid finds {found} on {device} after mkfs.{fs_type}; set fs_type to the name \
                 that blkid uses"
            )));
        }
        Ok(())
    })
}

/// Builds the command that creates a file system of `fs_type`, without the device.
fn mkfs_command(host: &Host, fs_type: &str, args: &Args) -> Result<Program, ArgumentError> {
    if let Some(name) = args.keywords().keys().find(|name| resembles(name, "fs_type")) {
        args.reject_keyword(name, "use fs_type")?;
    }

    let force = args.flag("force", false)?;
    let inode_size = args.integer::<u64>("inode_size")?;

    // Without `--`, mkfs garbles a first option whose value is attached.
    let mkfs = host.tool("mkfs -t").args([fs_type, "--"]);
    Ok(match fs_type {
        "ext2" | "ext3" | "ext4" => {
            let is_lazy = args.optional_flag("lazy_itable_init")?;
            mkfs.args(inode_size.map(|bytes| format!("-i{bytes}")))
                .args(is_lazy.map(|is_lazy| format!("-Elazy_itable_init={}", u8::from(is_lazy))))
                .args(force.then_some("-F"))
        }
        "xfs" => {
            mkfs.args(inode_size.map(|bytes| format!("-isize={bytes}"))).args(force.then_some("-f"))
        }
        "btrfs" => mkfs.args(force.then_some("-f")),
        "vfat" => mkfs.args(args.integer::<u8>("fat")?.map(|bits| format!("-F{bits}"))),
        _ => mkfs,
    })
}

fn tuned(host: &Host, args: &Args) -> CheckResult {
    let device = device_path(&args.required_text("name")?)?;
    if !host.metadata(&device)?.is_some_and(|found| found.file_type().is_block_device()) {
        return Err(FunctionError::Failed(format!("{device} is not a block device")));
    }

    let blockdev = |options: Vec<String>| {
        host.tool("blockdev").args(options).path_arg("", host.path(&device), Access::Open)
    };
    let read = |setting: &str| host.output(&blockdev(vec![format!("--get{setting}")]));

    let mut options = Vec::new();
    let mut changes = Map::new();
    for (name, setting) in [("read-ahead", "ra"), ("filesystem-read-ahead", "fra")] {
        let Some(sectors) = args.integer::<u32>(name)? else { continue };
        let old = read(setting)?;
        if old != sectors.to_string() {
            options.extend([format!("--set{setting}"), sectors.to_string()]);
            changes.insert(name.into(), format!("Changed from {old} to {sectors}").into());
        }
    }

    args.at_most_one(&["read-only", "read-write"])?;
    for name in ["read-only", "read-write"] {
        let Some(wanted) = args.optional_flag(name)? else { continue };
        let is_read_only = wanted == (name == "read-only");
        if (read("ro")? == "1") != is_read_only {
            options.push(if is_read_only { "--setro" } else { "--setrw" }.to_owned());
            let [old, new] = [!wanted, wanted].map(|flag| python::text(&json!(flag)));
            changes.insert(name.into(), format!("Changed from {old} to {new}").into());
        }
    }

    let subject = format!("Block device {device}");
    if changes.is_empty() {
        return CheckOutcome::in_sync(format!("{subject} already in correct state"));
    }
    let tune = blockdev(options);
    CheckOutcome::known_change(&subject, "tuned", changes.into(), move |host| host.execute(&tune))
}
