//! The `lvm.*` states and functions, which manage the volumes of Linux's Logical Volume Manager.
//!
//! **Invariant.** A state acts only on a complete report that it has understood. LVM has one exit
//! code for "no such volume" and for most errors, so a check lists all objects of a kind, and never
//! asks for one by name.
//!
//! LVM's programs get no input, so they answer their own questions with "no" unless they get
//! `--yes`.

mod display;
mod logical;
mod physical;

pub(crate) use display::FUNCTIONS;

use crate::host::cannot;
use crate::{
    Args, ArgumentError, CheckFn, CheckOutcome, CheckResult, FunctionError, Host, Program,
    StateFunction, StateResult, parameters,
};
use display::Listing;
use serde_json::json;

pub(crate) const STATES: &[StateFunction] = &[
    StateFunction::new("lvm.lv_absent", parameters!("name, vgname=None"), |host, args| {
        with_lvm(host, args, logical::absent)
    }),
    StateFunction::new(
        "lvm.lv_present",
        parameters!(
            "name, vgname=None, size=None, extents=None, snapshot=None, pv='', thinvolume=False, \
             thinpool=False, force=False, resizefs=False, **kwargs"
        ),
        |host, args| with_lvm(host, args, logical::present),
    ),
    StateFunction::new("lvm.pv_absent", parameters!("name"), |host, args| {
        with_lvm(host, args, physical::volume_absent)
    }),
    StateFunction::new("lvm.pv_present", parameters!("name, **kwargs"), |host, args| {
        with_lvm(host, args, physical::volume_present)
    }),
    StateFunction::new("lvm.vg_absent", parameters!("name"), |host, args| {
        with_lvm(host, args, physical::group_absent)
    }),
    StateFunction::new(
        "lvm.vg_present",
        parameters!("name, devices=None, **kwargs"),
        |host, args| with_lvm(host, args, physical::group_present),
    ),
];

/// The arguments that become options of `pvcreate`, separated by spaces.
pub(crate) const PVCREATE_OPTIONS: &str = "\
    dataalignment dataalignmentoffset labelsector metadatacopies metadataignore metadatasize \
    norestorefile pvmetadatacopies restorefile setphysicalvolumesize";

/// The arguments that become options of `vgcreate`.
pub(crate) const VGCREATE_OPTIONS: &str = "\
    addtag alloc autobackup clustered maxlogicalvolumes maxphysicalvolumes metadatacopies \
    metadatatype physicalextentsize vgmetadatacopies zero";

/// The arguments that become options of `lvcreate`.
pub(crate) const LVCREATE_OPTIONS: &str = "\
    activate chunksize contiguous discards ignoremonitoring minor mirrors monitor nosync \
    noudevsync permission persistent poolmetadatasize readahead regionsize stripes stripesize thin \
    type virtualsize zero";

/// The options that take no value.
const SWITCHES: [&str; 5] = ["ignoremonitoring", "norestorefile", "nosync", "noudevsync", "thin"];

/// The characters of the name of a group or a logical volume, besides letters and digits.
const NAME_CHARS: &str = "+_.-";

/// Runs `check`, unless LVM has yet to be installed.
fn with_lvm(host: &Host, args: &Args, check: CheckFn) -> CheckResult {
    if !host.has_tool("lvm") {
        return CheckOutcome::missing_prerequisite("lvm is not installed".into());
    }
    check(host, args)
}

/// Returns the `columns` of the one row of `report`, such as `lvs`, that `is_wanted` accepts, or
/// `None` if there is no such row. Sizes are in bytes. `name` is the subject of an error.
///
/// Fails if the report fails or has a malformed row. Also fails if several rows match, as they do
/// after a disk with another group of the same name has been attached.
fn find_row<const N: usize>(
    host: &Host,
    report: &str,
    columns: [&str; N],
    name: &str,
    is_wanted: impl Fn(&[String; N]) -> bool,
) -> Result<Option<[String; N]>, FunctionError> {
    let program = host
        .tool("lvm")
        .args([report, "--noheadings", "--nosuffix", "--units=b", "--separator=|"])
        .arg(format!("--options={}", columns.join(",")));

    let mut found = None;
    for line in host.output(&program)?.lines() {
        let fields: Vec<String> = line.trim().split('|').map(str::to_owned).collect();
        let row = <[String; N]>::try_from(fields)
            .map_err(|_| cannot("parse the output of", report)(line))?;
        if is_wanted(&row) && found.replace(row).is_some() {
            return Err(FunctionError::Failed(format!(
                "{report} lists {name} more than once; rename or detach one of them"
            )));
        }
    }
    Ok(found)
}

/// Returns the size in bytes of an extent of `group`, or `None` if there is no such group.
fn extent_bytes_of(host: &Host, group: &str) -> Result<Option<u64>, FunctionError> {
    let row = find_row(host, "vgs", ["vg_name", "vg_extent_size"], group, |row| row[0] == group)?;
    row.map(|[_, size]| parse_bytes(&size)).transpose()
}

/// Parses a size in a report. Fails unless it is a positive integer.
fn parse_bytes(field: &str) -> Result<u64, FunctionError> {
    let bytes = field.parse::<u64>().ok().filter(|bytes| *bytes > 0);
    bytes.ok_or(field).map_err(cannot("parse a size in the output of", "lvm"))
}

/// Translates `force` and the arguments `names` to options of a program that creates something.
fn creation_options(args: &Args, names: &str) -> Result<Vec<String>, ArgumentError> {
    let mut words = Vec::from_iter(args.flag("force", false)?.then(|| "--yes".to_owned()));
    for name in names.split(' ') {
        let option = format!("--{name}");
        if SWITCHES.contains(&name) {
            // The value of a switch may be left out.
            if args.keywords().contains_key(name) && args.flag(name, true)? {
                words.push(option);
            }
        } else if let Some(flag) = args.get(name).and_then(|value| value.as_bool()) {
            words.push(format!("{option}={}", if flag { "y" } else { "n" }));
        } else {
            words.extend(args.options(&[(name, option.as_str())])?);
        }
    }
    Ok(words)
}

/// Returns the change that creates `subject` with `program`. Its `changes` have what `listing`
/// shows for `name` afterwards.
fn creation(
    subject: String,
    program: Program,
    listing: &'static Listing,
    name: String,
) -> CheckResult {
    let predicted =
        StateResult::new(format!("{subject} is set to be created"), json!({"created": name}));
    CheckOutcome::needs_change(predicted, move |host| {
        let output = host.run(&program)?.checked()?;

        let mut created = listing.read(host, Some(name))?;
        created.insert(format!("Output from {}", program.words[1]), output.trim().into());
        Ok(StateResult::new(format!("Created {subject}"), json!({"created": created})))
    })
}
