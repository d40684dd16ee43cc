//! The `dockercompose.*` functions, which run `docker compose`, or else `docker-compose`.

use crate::file::absolute_path_arg;
use saltern_host::validate::checked_word;
use saltern_host::{Access, Args, Function, FunctionError, FunctionResult, HostMut};
use serde_json::json;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("dockercompose.pull", |host, args| {
        let message = "Pulling containers images via docker-compose succeeded";
        compose(host, args, ["pull", "--quiet"], message)
    }),
    Function::writes("dockercompose.up", |host, args| {
        compose(host, args, ["up", "-d"], "Adding containers via docker-compose")
    }),
];

/// Runs `command` for the project and the services in `args`, and reports success with `message`.
fn compose(host: &HostMut, args: &Args, command: [&str; 2], message: &str) -> FunctionResult {
    let path = absolute_path_arg(host, args, "path")?;
    let mut services = Vec::new();
    for name in args.items("service_names")? {
        services.push(checked_word("the name of a service", &name, "._-")?);
    }

    let mut file = path.clone();
    if host.metadata(&path)?.is_some_and(|metadata| metadata.is_dir()) {
        let candidates = ["yml", "yaml"].map(|suffix| format!("{path}/docker-compose.{suffix}"));
        file = candidates.into_iter().find(|file| host.is_file(file)).ok_or_else(|| {
            FunctionError::Failed(format!("the directory {path} has no docker-compose.yml"))
        })?;
    }

    // The name of the file's directory becomes that of the project.
    let has_plugin = host.output(&host.tool("docker compose version")).is_ok();
    let program = host.tool(if has_plugin { "docker compose" } else { "docker-compose" });
    host.execute(&program.path_arg("--file=", file, Access::Execute).args(command).args(services))?;
    Ok(json!({"status": true, "message": message}).into())
}
