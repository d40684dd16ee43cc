//! `salt-cp TARGET SOURCE… DEST`: files of this machine go to minions, in jobs of
//! `cp.recv_chunked`.
//!
//! **Invariants.** The target is resolved once, and a minion that missed a part gets no later one.
//! A file appears whole or not at all.
//!
//! **It refuses** large files: as in Salt, the content is in the jobs, and masters keep those.

use super::{Common, UnsupportedFlag};
use crate::cli::follow::{Follow, Happened, PATIENCE_S_MAX};
use crate::cli::tally::{Step, Tally};
use crate::cli::{CliError, Session, lookup};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use saltern_lab::fleet::jobs;
use saltern_repository::boundary::Boundary;
use saltern_wire::api::Submit;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{MinionId, Value};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Bytes in one job: as base64, and with the longest target, they fit it.
const CHUNK_BYTES: usize = 120 * 1024;

/// Most bytes of one command.
const BYTES_MAX: u64 = 16 << 20;

/// What each file or directory counts for at least: it takes a job.
const ENTRY_BYTES: u64 = 16 << 10;

/// Salt's flags that mean nothing here.
pub const REFUSED: &[UnsupportedFlag] = &[];

/// What the program takes.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt-cp",
    version,
    override_usage = "salt-cp [options] '<target>' SOURCE... DEST",
    about = "Salt's command line for a Saltern cluster: copy small files to many machines",
    after_help = "Example:\n  salt-cp 'web-*' motd /etc/motd\n\n\
                  All who may read jobs can read what is copied."
)]
pub struct Arguments {
    /// For whom: a glob over minion ids, or as the target options say
    #[arg(value_name = "target")]
    expression: String,
    /// Files or directories of this machine
    #[arg(required = true, num_args = 1.., value_name = "SOURCE")]
    sources: Vec<PathBuf>,
    /// A file or directory of the minions
    dest: String,
    /// TARGET is a regular expression over ids
    #[arg(short = 'E', long = "pcre", group = "kind", help_heading = "Target Options")]
    regex: bool,
    /// TARGET is a list of ids, separated by commas
    #[arg(short = 'L', long, group = "kind", help_heading = "Target Options")]
    list: bool,
    /// TARGET is GRAIN:GLOB
    #[arg(short = 'G', long, group = "kind", help_heading = "Target Options")]
    grain: bool,
    /// Give the copies the modes of their sources
    #[arg(short = 'C', long)]
    chunked: bool,
    /// A file or directory outside the sources that links may lead to; repeatable
    #[arg(long, value_name = "PATH")]
    link_target: Vec<PathBuf>,
    /// Taken for the sake of scripts: nothing is compressed
    #[arg(short, long)]
    no_compression: bool,
    /// Seconds to wait for a minion, for each part
    #[arg(short, long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..=PATIENCE_S_MAX))]
    timeout: u64,
    #[command(flatten)]
    common: Common,
}

impl AsRef<Common> for Arguments {
    fn as_ref(&self) -> &Common {
        &self.common
    }
}

/// The keyword arguments of all jobs, in order.
#[derive(Default)]
struct Parts {
    keywords: Vec<Value>,
    bytes: u64,
    with_modes: bool,
}

impl Parts {
    fn of(arguments: &Arguments) -> Result<Self, CliError> {
        let mut parts = Self { with_modes: arguments.chunked, ..Self::default() };
        let links =
            crate::cli::files::links(arguments.sources.clone(), arguments.link_target.clone())?;
        for source in &arguments.sources {
            let mut dest = PathBuf::from(&arguments.dest);
            if arguments.sources.len() > 1 || source.is_dir() || arguments.dest.ends_with('/') {
                dest.extend(source.file_name());
            }

            Boundary::new(source, &links, &[])
                .and_then(|boundary| parts.add(&boundary, source, Path::new(""), &dest))
                .map_err(|error| CliError::Input {
                    path: source.clone(),
                    cause: error.to_string(),
                })?;
        }

        Ok(parts)
    }

    /// Adds `source`, which lies at `inside` in the directory of `boundary`.
    fn add(
        &mut self,
        boundary: &Boundary<'_>,
        source: &Path,
        inside: &Path,
        dest: &Path,
    ) -> io::Result<()> {
        let file = boundary.open(inside)?;
        let found = file.metadata()?;
        self.bytes += found.len().max(ENTRY_BYTES);

        if self.bytes > BYTES_MAX {
            let remedy = "put it into the state tree, and run cp.get_file or cp.get_dir";
            return Err(io::Error::other(format!(
                "salt-cp copies at most 16 MiB in 1,024 files: {remedy}"
            )));
        }

        if found.is_dir() {
            self.keywords.push(json!({ "dest": dest.to_string_lossy() }));
            let add = |name: std::ffi::OsString| {
                self.add(boundary, &source.join(&name), &inside.join(&name), &dest.join(&name))
            };
            return boundary.names(inside)?.into_iter().try_for_each(add);
        }

        if !found.is_file() {
            return Err(io::Error::other(format!(
                "{} is neither a file nor a directory",
                source.display()
            )));
        }

        let mut content = Vec::new();
        file.take(BYTES_MAX).read_to_end(&mut content)?;

        for start in (0..content.len().max(1)).step_by(CHUNK_BYTES) {
            let end = content.len().min(start + CHUNK_BYTES);
            self.keywords.push(json!({
                "dest": dest.to_string_lossy(),
                "name": source.file_name().unwrap_or_default().to_string_lossy(),
                "chunk": BASE64_STANDARD.encode(&content[start..end]),
                "append": start > 0,
                "mode": self.with_modes.then_some(found.mode() & 0o777),
                "sha256": (end == content.len()).then(|| hex::encode(Sha256::digest(&content))),
            }));
        }

        Ok(())
    }
}

/// Carries it out.
pub async fn run(arguments: Arguments, session: &mut Session) -> Result<u8, CliError> {
    let kinds = [
        (arguments.regex, TargetKind::Regex),
        (arguments.list, TargetKind::List),
        (arguments.grain, TargetKind::Grain),
    ];
    let kind = kinds
        .into_iter()
        .find_map(|(chosen, kind)| chosen.then_some(kind))
        .unwrap_or(TargetKind::Glob);

    let mut target = Target { kind, expression: arguments.expression.clone() };
    let mut results = BTreeMap::<MinionId, Value>::new();
    let mut code = 0;
    for keywords in Parts::of(&arguments)?.keywords {
        let tally = match send(&target, &keywords, arguments.timeout, session).await? {
            Ok(tally) => tally,
            Err(interrupted) => return Ok(interrupted),
        };

        for (minion, view) in tally.returns() {
            match (results.entry(minion.clone()).or_default(), &view.value) {
                (Value::Object(copied), Value::Object(more)) => copied.extend(more.clone()),
                (result, value) => *result = value.clone(),
            }
        }

        for missing in tally.missing() {
            results.insert(
                missing.minion,
                format!("Minion did not return. [{}]", missing.reason).into(),
            );
        }

        code = code.max(tally.exit_code());
        let going_on: Vec<&str> = tally
            .returns()
            .iter()
            .filter(|(_, view)| view.success)
            .map(|(id, _)| id.as_str())
            .collect();
        if going_on.is_empty() {
            break;
        }

        target = Target { kind: TargetKind::List, expression: going_on.join(",") };
    }

    session.screen.data(&arguments.common.form().value(&json!(results)))?;
    Ok(code)
}

/// Runs the job of one part; the inner error is the exit code after Ctrl-C.
async fn send(
    target: &Target,
    keywords: &Value,
    timeout_s: u64,
    session: &mut Session,
) -> Result<Result<Tally, u8>, CliError> {
    let submit = Submit {
        keywords: keywords.as_object().cloned().unwrap_or_default(),
        ttl_ms: Some(timeout_s * 1000),
        ..jobs::job(target.kind, &target.expression, "cp.recv_chunked", &[])
    };

    let answer = session.client.post("/v1/jobs", &submit).await?;
    let mut tally = Tally::new(submit.function, session.fresh(answer)?);
    let mut follow = Follow::new(tally.jid, Duration::from_secs(timeout_s));
    loop {
        match follow.next(&mut tally, session).await? {
            Happened::Step(Step::Done) | Happened::Quiet => break,
            Happened::Step(_) | Happened::Broken(_) => {}
            Happened::Interrupted(code) => return Ok(Err(code)),
        }
    }

    if !tally.is_settled() {
        lookup::catch_up(&mut tally, session).await?;
    }

    Ok(Ok(tally))
}
