//! The `postgres_cluster.*` states and the `postgres.cluster_*` functions. A cluster is one server
//! with its data, as the programs of Debian's `postgresql-common` manage it.

use crate::host::cannot;
use crate::{
    Access, Args, ArgumentError, CheckOutcome, CheckResult, Function, FunctionError,
    FunctionOutput, FunctionResult, Host, HostMut, Program,
};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::path::Path;

pub(crate) const FUNCTIONS: &[Function] = &[
    Function::writes("postgres.cluster_create", |host, args| {
        let output = host.run(&Cluster::named_in(args)?.creation_command(host, args)?)?;
        let value = output.to_value();
        output.checked().map(|_| value.into())
    }),
    Function::reads("postgres.cluster_exists", |host, args| {
        Ok(json!(list(host)?.contains_key(&Cluster::named_in(args)?.id())).into())
    }),
    Function::reads("postgres.cluster_list", |host, args| {
        let clusters = list(host)?;
        if args.flag("verbose", false)? {
            return Ok(Value::Object(clusters).into());
        }
        Ok(clusters.keys().cloned().collect::<Value>().into())
    }),
    Function::writes("postgres.cluster_remove", remove),
];

/// The identity of a cluster, which need not exist.
struct Cluster {
    version: String,
    name: String,
}

impl Cluster {
    fn named_in(args: &Args) -> Result<Self, ArgumentError> {
        let version = args.word("version", ".")?;
        let name = args.clone().with_default("name", "main").word("name", "._-")?;

        // Both become the names of directories.
        if version.starts_with('.') || name.starts_with('.') {
            return Err(ArgumentError("version and name must not begin with a dot".into()));
        }
        Ok(Self { version, name })
    }

    fn id(&self) -> String {
        format!("{}/{}", self.version, self.name)
    }

    fn creation_command(&self, host: &Host, args: &Args) -> Result<Program, ArgumentError> {
        let options = args.options(&[
            ("port", "--port"),
            ("locale", "--locale"),
            ("encoding", "--encoding"),
            ("datadir", "--datadir"),
        ])?;
        let initdb_switches = args.switches(&[
            ("allow_group_access", "--allow-group-access"),
            ("data_checksums", "--data-checksums"),
        ])?;

        Ok(host
            .tool("pg_createcluster")
            .args(options)
            .args([self.version.as_str(), self.name.as_str(), "--"])
            .args(initdb_switches)
            .args(args.options(&[("wal_segsize", "--wal-segsize")])?)
            .uses(args.non_empty_line("datadir")?, Access::ByName))
    }

    fn removal_command(&self, host: &Host, stops: bool) -> Program {
        host.tool("pg_dropcluster")
            .args(stops.then_some("--stop"))
            .args([&self.version, &self.name])
    }
}

pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    let cluster = Cluster::named_in(args)?;
    let id = cluster.id();
    let create = cluster.creation_command(host, args)?;

    let clusters = list(host)?;
    let Some(found) = clusters.get(&id) else {
        let subject = format!("Cluster {id}");
        let changes = json!({id: "Present"});
        return CheckOutcome::known_change(&subject, "created", changes, move |host| {
            host.execute(&create)
        });
    };

    // The owner of a cluster is that of its data directory.
    if found["user"] == "<unknown>" {
        return Err(FunctionError::Failed(format!(
            "Cluster {id} has no data directory; mount it, or remove the cluster"
        )));
    }

    let port = found["port"].to_string();
    let datadir = found["datadir"].as_str().unwrap_or_default();
    let is_elsewhere = |wanted: String| Path::new(&wanted) != Path::new(datadir);
    if args.non_empty_line("port")?.is_some_and(|wanted| wanted != port)
        || args.non_empty_line("datadir")?.is_some_and(is_elsewhere)
    {
        return Err(FunctionError::Failed(format!(
            "Cluster {id} has the port {port} and the datadir {datadir}; change its \
             postgresql.conf or the state"
        )));
    }
    CheckOutcome::in_sync(format!("Cluster {id} is already present"))
}

pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    // An empty template variable must not select the default cluster.
    let changes = json!({args.required_text("name")?: "Absent"});
    let cluster = Cluster::named_in(args)?;
    let subject = format!("Cluster {}", cluster.id());
    if !list(host)?.contains_key(&cluster.id()) {
        return CheckOutcome::in_sync(format!("{subject} is not present"));
    }

    let remove = cluster.removal_command(host, true);
    CheckOutcome::known_change(&subject, "removed", changes, move |host| host.execute(&remove))
}

fn remove(host: &HostMut, args: &Args) -> FunctionResult {
    // `name=None` must not select the default cluster.
    if args.was_passed("name") {
        args.required_text("name")?;
    }
    let cluster = Cluster::named_in(args)?;
    let output = host.run(&cluster.removal_command(host, args.flag("stop", false)?))?;

    let mut value = output.to_value();
    if output.retcode == 0 {
        value["changes"] = format!("Successfully removed cluster {}", cluster.id()).into();
    }
    Ok(FunctionOutput { value, retcode: output.retcode })
}

/// Returns the details of each cluster by `VERSION/NAME`. Fails if any line cannot be parsed.
fn list(host: &Host) -> Result<Map, FunctionError> {
    let parse = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [version, name, port, status, user, datadir @ .., log] = fields.as_slice() else {
            return None;
        };
        let details = json!({
            "port": port.parse::<u16>().ok()?,
            "status": status,
            "user": user,
            "datadir": datadir.join(" "),
            "log": log,
        });
        Some((format!("{version}/{name}"), details))
    };

    let output = host.output(&host.tool("pg_lsclusters --no-header"))?;
    let clusters: Result<Map, &str> = output.lines().map(|line| parse(line).ok_or(line)).collect();
    clusters.map_err(cannot("parse the output of", "pg_lsclusters"))
}
