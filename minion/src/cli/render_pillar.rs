//! The hidden subcommand `render-pillar`, with which `salt-ssh` renders the pillar of one host.
//!
//! It runs on the caller's machine, in a process of its own. The host's grains are untrusted input
//! to the templates, and a template that exhausts the memory or the stack fails only that host.

use super::MinionCliError;
use crate::config::Config;
use crate::modules::paths::private_directory;
use crate::modules::{Context, Reference};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use saltern_states::{
    PillarAccess, STACK_BYTES, StateSettings, read_vault_for_host, render_pillar_of_host,
};
use saltern_system::clock::SystemClock;
use saltern_tunnel::pillar::{PillarResult, PillarTask};
use saltern_wire::limits::PILLAR_BYTES_MAX;
use saltern_wire::{decode, encode};
use std::io::{self, Read, Write};
use std::process::ExitCode;
use std::sync::Arc;

/// The maximum memory of the process, in bytes. The largest allowed pillar needs far less.
const MEMORY_BYTES_MAX: u64 = 2 << 30;

/// Reads the task from standard input, and writes its result to standard output.
pub(super) fn run(reference: Reference) -> Result<ExitCode, MinionCliError> {
    // A core dump would contain the pillar.
    for (resource, limit) in [(Resource::Core, 0), (Resource::Data, MEMORY_BYTES_MAX)] {
        let limit = Some(limit.min(getrlimit(resource).maximum.unwrap_or(u64::MAX)));
        let limits = Rlimit { current: limit, maximum: limit };
        setrlimit(resource, limits).map_err(MinionCliError::other)?;
    }

    let mut input = Vec::new();
    io::stdin().read_to_end(&mut input).map_err(MinionCliError::other)?;
    let task: PillarTask = decode(&input).map_err(MinionCliError::other)?;

    let thread =
        std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || render(task, reference));
    let rendered = thread.map_err(MinionCliError::other)?.join();
    let result = match rendered.unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
        Ok(pillar) => PillarResult::Rendered(pillar),
        Err(message) => PillarResult::Failed(message),
    };

    let mut output = io::stdout().lock();
    let written = output.write_all(&encode(&result)).and_then(|()| output.flush());
    written.map(|()| ExitCode::SUCCESS).map_err(MinionCliError::other)
}

/// Renders and encodes the pillar, or reads Vault. Fails with a message for the operator.
fn render(task: PillarTask, reference: Reference) -> Result<Vec<u8>, String> {
    if let Some(query) = &task.vault {
        let is_pillar = false;
        let entry = read_vault_for_host(&task.sources, &task.id, &task.grains, is_pillar, query);
        let entry = entry.map_err(|error| error.to_string())?;
        return serde_json::to_vec(&entry).map_err(|error| error.to_string());
    }

    let context = Context {
        output_bytes_max: Config::new(task.id.clone()).output_bytes_max,
        id: task.id,
        grains: Arc::new(task.grains),
        clock: Arc::new(SystemClock::new()),
        job: None,
        reference,
    };

    // As in Salt, `base` is the first environment.
    let mut pillar_roots = Vec::from_iter(task.roots);
    pillar_roots.sort_by_key(|(name, _)| name != saltern_sls::BASE);
    let settings = StateSettings {
        local: true,
        file_roots: Vec::new(),
        pillar_roots,
        pillar_link_targets: task.link_targets,
        options: task.options,
        ..StateSettings::default()
    };

    let access =
        PillarAccess { has_host_access: task.has_host_access, gpg_keydir: task.gpg_keydir };
    let scratch = private_directory().map_err(|error| error.to_string())?;
    let pillar = render_pillar_of_host(context, settings, task.sources, access, scratch.path());
    let pillar = pillar.map_err(|error| match error.sls() {
        Some((_, sls)) => format!("Rendering SLS '{sls}' failed. {error}"),
        None => error.to_string(),
    })?;
    let encoded = encode(&pillar);
    if encoded.len() > PILLAR_BYTES_MAX {
        return Err(format!(
            "the pillar has {} bytes, which exceeds the limit of {PILLAR_BYTES_MAX}; serve large \
             data as salt:// files instead",
            encoded.len()
        ));
    }
    Ok(encoded)
}
