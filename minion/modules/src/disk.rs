//! The `disk.*` functions, which report file system usage with `df` and describe block devices with
//! `blkid`. None of them formats or wipes a device.

use crate::{Access, Args, ArgumentError, Function, FunctionError, FunctionResult, Host};
use saltern_wire::{Map, Value};
use serde_json::json;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::reads("disk.blkid", blkid),
    Function::reads("disk.inodeusage", |host, args| {
        Ok(Value::Object(df(
            host,
            &format!("i{}", flags(args, "disk.inodeusage")?),
            ["inodes", "used", "free", "use"],
        )?)
        .into())
    }),
    Function::reads("disk.percent", percent),
    Function::reads("disk.usage", |host, args| {
        Ok(Value::Object(df(host, &flags(args, "disk.usage")?, BLOCK_COLUMNS)?).into())
    }),
];

/// Salt's names for the four numeric columns of `df`.
const BLOCK_COLUMNS: [&str; 4] = ["1K-blocks", "used", "available", "capacity"];

/// Returns the `df` flags in the argument `args` of `function`, without hyphens. Fails on a flag
/// that is not allowed.
fn flags(args: &Args, function: &str) -> Result<String, ArgumentError> {
    let flags = args.text("args")?.unwrap_or_default().replace('-', "");
    if !flags.chars().all(|flag| "ahHklP".contains(flag)) {
        return Err(ArgumentError(format!(
            "Invalid flag passed to {function}: {flags:?}; use only a, h, H, k, l and P"
        )));
    }
    Ok(flags)
}

/// Runs `df` with `flags`, and returns a map from each mount point to its device and usage.
/// `columns` names the four numeric columns.
fn df(host: &Host, flags: &str, columns: [&str; 4]) -> Result<Map, FunctionError> {
    let result = host.query(&host.tool("df").arg(format!("-Pk{flags}")))?;

    // One unreachable mount makes `df` fail, although it still lists the others.
    let output = if result.stdout.is_empty() { result.checked()? } else { result.stdout };

    let parse_row = |line: &str| {
        let (front, mount) = line.split_at(line.find(" /")? + 1);
        let words: Vec<&str> = front.split_whitespace().collect();
        let (device, numbers) = words.split_last_chunk::<4>()?;
        let device = device.join(" ");
        let fields =
            [("filesystem", device.as_str())].into_iter().chain(columns.into_iter().zip(*numbers));
        Some((mount.to_owned(), fields.collect()))
    };
    Ok(output.lines().skip(1).filter_map(parse_row).collect())
}

fn percent(host: &Host, args: &Args) -> FunctionResult {
    let all: Value = df(host, "", BLOCK_COLUMNS)?
        .into_iter()
        .map(|(mount, mut row)| (mount, row["capacity"].take()))
        .collect();
    let Some(mount) = args.text("args")? else { return Ok(all.into()) };
    let unknown = || {
        FunctionError::Failed(format!(
            "{mount} is not a mount point; run disk.usage to list the mount points"
        ))
    };
    Ok(all.get(&mount).ok_or_else(unknown)?.clone().into())
}

fn blkid(host: &Host, args: &Args) -> FunctionResult {
    let blkid = host
        .tool("blkid")
        .args(args.options(&[("token", "--match-token")])?)
        .arg("--")
        .args(args.text("device")?);
    let result = host.query(&blkid.uses(args.text("device")?, Access::ByName))?;

    // Exit code 2 means that no device matched.
    if result.retcode == 2 {
        return Ok(json!({}).into());
    }

    let device = |line: &str| {
        let (device, tags) = line.split_once(": ")?;
        Some((
            device.to_owned(),
            shlex::split(tags)?.iter().filter_map(|tag| tag.split_once('=')).collect::<Value>(),
        ))
    };
    Ok(result.checked()?.lines().filter_map(device).collect::<Value>().into())
}
