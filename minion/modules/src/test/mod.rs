//! The `test.*` functions, which check that a minion responds and show how it parses arguments.

mod states;

pub(super) use states::STATES;

use super::{
    Args, ArgumentError, Context, Function, FunctionError, FunctionOutput, FunctionResult, Host,
    HostMut, Invocation, Template, python,
};
use crate::host::cannot;
use crate::source::Algorithm;
use futures::FutureExt;
use futures::future::BoxFuture;
use saltern_wire::{Decoder, Map, Value, catalog};
use serde_json::json;
use std::io::Read;

/// The position of the highest Fibonacci number that fits into 64 bits.
const FIBONACCI_POSITION_MAX: u32 = 93;

pub(super) const FUNCTIONS: &[Function] = &[
    Function::immediate("test.arg", arg),
    Function::immediate("test.arg_clean", arg_clean),
    Function::immediate("test.arg_type", arg_type),
    Function::immediate("test.collatz", collatz),
    Function::reads("test.conf_test", |host, _| {
        Ok(host.tree().call_value("config.option", vec!["test.foo".into()], Map::new())?.into())
    }),
    Function::writes("test.cross_test", cross_test),
    Function::immediate("test.deprecation_warning", deprecation_warning),
    Function::immediate("test.echo", echo),
    Function::immediate("test.exception", |_, args| {
        Err(FunctionError::Failed(args.text("message")?.unwrap_or("Test Exception".into())))
    }),
    Function::immediate("test.fail", fail),
    Function::immediate("test.false", always_false),
    Function::immediate("test.fib", fib),
    Function::writes("test.get_opts", |host, _| Ok(options(host)?.into())),
    Function::immediate("test.kwarg", |_, args| Ok(json!(args.keywords_with_publication()).into())),
    Function::immediate("test.outputter", |_, args| Ok(json!(args.get("data")).into())),
    Function::immediate("test.ping", ping),
    Function::reads("test.provider", provider),
    Function::immediate("test.raise_exception", raise_exception),
    Function::reads("test.rand_str", random_hash),
    Function::reads("test.random_hash", random_hash),
    Function::immediate("test.retcode", |_, args| {
        Ok(FunctionOutput { value: json!(true), retcode: args.integer("code")?.unwrap_or(42) })
    }),
    Function::asynchronous("test.sleep", sleep),
    Function::immediate("test.true", ping),
    Function::immediate("test.version", version),
    Function::immediate("test.versions_report", versions_report),
];

fn arg(_: &Context, args: &Args) -> FunctionResult {
    Ok(json!({"args": args.rest(), "kwargs": args.keywords_with_publication()}).into())
}

fn arg_clean(_: &Context, args: &Args) -> FunctionResult {
    Ok(json!({"args": args.rest(), "kwargs": args.keywords()}).into())
}

/// Implements `test.arg_type`, which returns the Python type of each argument.
fn arg_type(_: &Context, args: &Args) -> FunctionResult {
    let class = |value: &Value| {
        let name = match value {
            Value::Null => "NoneType",
            Value::Bool(_) => "bool",
            Value::Number(number) if number.is_f64() => "float",
            Value::Number(_) => "int",
            Value::String(_) => "str",
            Value::Array(_) => "list",
            Value::Object(_) => "dict",
        };
        Value::from(format!("<class '{name}'>"))
    };

    let positional: Vec<Value> = args.rest().iter().map(class).collect();
    let keywords: Map =
        args.keywords().iter().map(|(name, value)| (name.clone(), class(value))).collect();
    Ok(json!({"args": positional, "kwargs": keywords}).into())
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

fn fib(context: &Context, args: &Args) -> FunctionResult {
    let started = context.clock.monotonic();
    let position: u32 = args.integer("num")?.unwrap_or_default();
    if position > FIBONACCI_POSITION_MAX {
        return Err(ArgumentError(format!(
            "Fibonacci number {position} has more than 64 bits; use at most \
             {FIBONACCI_POSITION_MAX}"
        ))
        .into());
    }

    let mut previous: u64 = 1;
    let mut current: u64 = 0;
    for _ in 0..position {
        (previous, current) = (current, previous + current);
    }

    let elapsed = context.clock.monotonic().saturating_sub(started);
    Ok(json!([current, elapsed.as_secs_f64()]).into())
}

/// Implements `test.collatz`. Python's division gives a float, so Salt returns every number after
/// the first halving as one.
fn collatz(context: &Context, args: &Args) -> FunctionResult {
    let started = context.clock.monotonic();
    let start = args.integer::<std::num::NonZeroU32>("start")?;

    let mut number = start.map_or(1, |start| u64::from(start.get()));
    let mut was_halved = false;
    let mut steps = Vec::new();
    while number != 1 {
        steps.push(if was_halved { json!(number as f64) } else { json!(number) });
        let is_even = number.is_multiple_of(2);
        was_halved |= is_even;
        number = if is_even { number / 2 } else { number * 3 + 1 };
    }

    let elapsed = context.clock.monotonic().saturating_sub(started);
    Ok(json!([steps, elapsed.as_secs_f64()]).into())
}

fn cross_test(host: &HostMut, args: &Args) -> FunctionResult {
    let call = Invocation {
        function: args.required_text("func")?,
        arguments: args.list("args").to_vec(),
        keywords: Map::new(),
    };
    crate::call(host, &call)
}

fn deprecation_warning(_: &Context, _: &Args) -> FunctionResult {
    if std::env::var("PYTHONWARNINGS").as_deref() != Ok("ignore") {
        tracing::warn!("DeprecationWarning: This is a test deprecation warning by version.");
        tracing::warn!(
            "DeprecationWarning: This is a test deprecation warning by date very far into the \
             future (3000-01-01)."
        );
    }
    Ok(json!(true).into())
}

/// Returns the options of the minion, which only templates can see.
fn options(host: &Host) -> Result<Value, FunctionError> {
    let template = Template {
        text: "{{ opts | json }}",
        path: None,
        saltenv: "base",
        context: &Map::new(),
        is_run: false,
    };
    let text = host.tree().render(&template)?;
    Decoder::RECORD.json(&text).map_err(cannot("read", "the options"))
}

/// Implements `test.provider`, which returns the name of Salt's file for a built-in module.
fn provider(host: &Host, args: &Args) -> FunctionResult {
    let module = args.required_text("module")?;
    let prefix = format!("{module}.");
    let is_built_in = catalog::all().any(|entry| entry.name.starts_with(&prefix));

    let file = match (module.as_str(), host.grain("os_family")) {
        _ if !is_built_in => "",
        ("pkg", Some("Debian")) => "aptpkg",
        ("pkg", Some("RedHat")) => "yumpkg",
        ("pkg", Some("Arch")) => "pacmanpkg",
        ("pkg", Some("Suse")) => "zypperpkg",
        ("service", _) if host.has_systemd() => "systemd_service",
        ("service", Some("Debian")) => "debian_service",
        ("service", Some("Alpine" | "Gentoo")) => "gentoo_service",
        ("pkg" | "service", _) => "",
        ("cmd", _) => "cmdmod",
        ("debconf", _) => "debconfmod",
        ("group", _) => "groupadd",
        ("ini", _) => "ini_manage",
        ("locale", _) => "localemod",
        ("shadow", _) => "linux_shadow",
        ("sys", _) => "sysmod",
        ("sysctl", _) => "linux_sysctl",
        ("user", _) => "useradd",
        ("virtualenv", _) => "virtualenv_mod",
        (other, _) => other,
    };
    Ok(json!(file).into())
}

fn raise_exception(_: &Context, args: &Args) -> FunctionResult {
    let name = args.required_text("name")?;
    let values = args.rest().iter().chain(args.keywords().values());
    let values: Vec<String> = values.map(python::text).collect();
    Err(FunctionError::Failed(format!("{name}: {}", values.join(", "))))
}

/// Implements `test.random_hash`, which hashes the decimal form of a number from 0 to `size`.
fn random_hash(host: &Host, args: &Args) -> FunctionResult {
    const RANDOM_DEVICE: &str = "/dev/urandom";

    let name = match args.non_empty_text("hash_type")? {
        Some(name) => name,
        None => host.tree().option("hash_type")?.as_ref().map_or("sha256".into(), python::text),
    };
    let algorithm = Algorithm::named(&name).ok_or_else(|| {
        ArgumentError(format!("unsupported hash_type {name:?}; use a hash such as sha256"))
    })?;

    let mut bytes = [0; 16];
    std::fs::File::open(RANDOM_DEVICE)
        .and_then(|mut device| device.read_exact(&mut bytes))
        .map_err(cannot("read", RANDOM_DEVICE))?;
    let size: u64 = args.integer("size")?.unwrap_or(9_999_999_999);
    let number = (u128::from_be_bytes(bytes) % (u128::from(size) + 1)).to_string();

    let hash = (algorithm.digest)(&mut number.as_bytes()).map_err(cannot("hash", "the number"))?;
    Ok(json!(hash).into())
}
