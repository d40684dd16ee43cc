//! `test.*`: whether a minion answers, and what it makes of its arguments.

mod states;

pub(super) use states::STATES;

use super::{Args, Body, Context, FunctionError, Function, Outcomes, Returned};
use futures::FutureExt;
use futures::future::BoxFuture;
use serde_json::json;

pub(super) const FUNCTIONS: &[Function] = &[
    Function {
        name: "test.arg",
        doc: "Returns the positional and keyword arguments as they arrived.",
        pure: true,
        body: Body::Now(arg),
    },
    Function { name: "test.echo", doc: "Returns its argument.", pure: true, body: Body::Now(echo) },
    Function {
        name: "test.fail",
        doc: "Fails with retcode 1 and returns its argument.",
        pure: true,
        body: Body::Now(fail),
    },
    Function { name: "test.false", doc: "Returns False and retcode 1, as Salt does.", pure: true, body: Body::Now(no) },
    Function {
        name: "test.ping",
        doc: "Returns True: the minion is up and answers.",
        pure: true,
        body: Body::Now(ping),
    },
    Function {
        name: "test.sleep",
        doc: "Waits for so many seconds and returns True. Runs as a job of its own, like a command.",
        pure: false,
        body: Body::Later(sleep),
    },
    Function { name: "test.true", doc: "Returns True.", pure: true, body: Body::Now(ping) },
    Function {
        name: "test.version",
        doc: "Returns the version of the minion's program.",
        pure: true,
        body: Body::Now(version),
    },
    Function {
        name: "test.versions_report",
        doc: "Returns the versions of the minion's program and of its host, as text for a bug report.",
        pure: true,
        body: Body::Now(versions_report),
    },
];

fn arg(_: &Context, args: &Args) -> Outcomes {
    Ok(json!({"args": args.rest(), "kwargs": args.keywords()}).into())
}

fn echo(_: &Context, args: &Args) -> Outcomes {
    Ok(args.get("text").cloned().unwrap_or_default().into())
}

fn fail(_: &Context, args: &Args) -> Outcomes {
    let value = args.get("text").cloned().unwrap_or_else(|| json!("test.fail was asked to fail"));
    Ok(Returned { value, retcode: 1 })
}

fn no(_: &Context, _: &Args) -> Outcomes {
    Ok(Returned { value: json!(false), retcode: 1 })
}

fn ping(_: &Context, _: &Args) -> Outcomes {
    Ok(json!(true).into())
}

fn version(_: &Context, _: &Args) -> Outcomes {
    Ok(json!(env!("CARGO_PKG_VERSION")).into())
}

fn versions_report(context: &Context, _: &Args) -> Outcomes {
    let line = |grain: &&str| Some(format!("\n{grain:>14}: {}", context.grains.get(*grain)?.as_str()?));
    let host: String = ["os", "osrelease", "kernel", "kernelrelease", "cpuarch"].iter().filter_map(line).collect();
    let version = env!("CARGO_PKG_VERSION");
    Ok(json!(format!("Saltern Version:\n{:>14}: {version}\n\nSystem Versions:{host}", "Saltern")).into())
}

fn sleep(_: Context, args: Args) -> BoxFuture<'static, Outcomes> {
    async move {
        let length = args.seconds("length")?.ok_or_else(|| FunctionError::Failed("length is missing".into()))?;
        tokio::time::sleep(length).await;
        Ok(json!(true).into())
    }
    .boxed()
}
