//! The `test.*` functions, which check that a minion responds and show how it parses arguments.

mod states;

pub(super) use states::STATES;

use super::{Args, Context, Function, FunctionError, FunctionOutput, FunctionResult};
use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::json;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::immediate("test.arg", arg),
    Function::immediate("test.echo", echo),
    Function::immediate("test.fail", fail),
    Function::immediate("test.false", always_false),
    Function::immediate("test.ping", ping),
    Function::asynchronous("test.sleep", sleep),
    Function::immediate("test.true", ping),
    Function::immediate("test.version", version),
    Function::immediate("test.versions_report", versions_report),
];

fn arg(_: &Context, args: &Args) -> FunctionResult {
    Ok(json!({"args": args.rest(), "kwargs": args.keywords()}).into())
}

fn echo(_: &Context, args: &Args) -> FunctionResult {
    Ok(args.get("text").cloned().unwrap_or_default().into())
}

fn fail(_: &Context, args: &Args) -> FunctionResult {
    let value = args.get("text").cloned().unwrap_or_else(|| json!("test.fail was asked to fail"));
    Ok(FunctionOutput { value, retcode: 1 })
}

/// Implements `test.false`, which returns `false` with exit code 1.
fn always_false(_: &Context, _: &Args) -> FunctionResult {
    Ok(FunctionOutput { value: json!(false), retcode: 1 })
}

fn ping(_: &Context, _: &Args) -> FunctionResult {
    Ok(json!(true).into())
}

fn version(_: &Context, _: &Args) -> FunctionResult {
    Ok(json!(env!("CARGO_PKG_VERSION")).into())
}

fn versions_report(context: &Context, _: &Args) -> FunctionResult {
    let line =
        |grain: &&str| Some(format!("\n{grain:>14}: {}", context.grains.get(*grain)?.as_str()?));
    let host: String =
        ["os", "osrelease", "kernel", "kernelrelease", "cpuarch"].iter().filter_map(line).collect();
    let version = env!("CARGO_PKG_VERSION");
    Ok(json!(format!("Saltern Version:\n{:>14}: {version}\n\nSystem Versions:{host}", "Saltern"))
        .into())
}

fn sleep(_: Context, args: Args) -> BoxFuture<'static, FunctionResult> {
    async move {
        let length = args
            .seconds("length")?
            .ok_or_else(|| FunctionError::Failed("missing required argument length".into()))?;
        tokio::time::sleep(length).await;
        Ok(json!(true).into())
    }
    .boxed()
}
