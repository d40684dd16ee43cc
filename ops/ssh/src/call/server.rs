//! Answers the questions that one host asks during one call.
//!
//! An error of the caller's trees may quote the pillar of another host, or a path on this machine.
//! The host therefore gets a placeholder, and the caller replaces it in the host's result.

use super::neighbours::Neighbours;
use super::trees::Trees;
use super::{Task, one_line};
use crate::roster::Host;
use futures::StreamExt;
use parking_lot::Mutex;
use saltern_tunnel::call::{Answer, PillarQuestion, QUESTION_BYTES_MAX, Question};
use saltern_tunnel::{Stream, Tunnel, TunnelError};
use saltern_wire::Value;
use saltern_wire::fetch::ObjectReadRequest;
use saltern_wire::function::Invocation;
use saltern_wire::job::Outcome;
use saltern_wire::peer::{PeerReturn, RETURNS_BYTES_MAX};
use saltern_wire::target::Target;
use std::collections::BTreeSet;
use tokio::sync::Semaphore;

/// The maximum number of questions of one host that are answered at the same time. A minion has no
/// more reads in flight.
const QUESTIONS_MAX: usize = 16;

/// The maximum number of pillar renderings in one call. A run needs one, and one more for each
/// state with `reload_pillar`.
const RENDERINGS_MAX: usize = 100;

/// The maximum number of `publish.*` calls that a host may make during one call, and also of
/// different mine functions that it may read. Each may cost a login to every host of the roster.
const FAN_OUTS_MAX: usize = 100;

/// The maximum length of a name in the mine, in bytes. The caller keeps it for each host.
const MINE_NAME_BYTES_MAX: usize = 256;

/// The maximum number of different errors that are remembered for the operator.
const REASONS_MAX: usize = 16;

/// The maximum number of placeholders that are replaced in one result, which limits its growth.
const REPLACEMENTS_MAX: usize = 1000;

/// The caller's side of one call.
pub(super) struct Server<'a> {
    host: &'a Host,
    trees: &'a Trees,
    task: &'a Task<'a>,
    /// The permits for the remaining published calls. None is ever given back.
    publications: Semaphore,
    /// The names that the host has read from the mine.
    mine_names: Mutex<BTreeSet<String>>,
    /// The permits for the remaining renderings. None is ever given back.
    renderings: Semaphore,
    /// The single permit for rendering, so that a host occupies one process at a time.
    renderer: Semaphore,
    /// The errors that the host has not been told, in the order of their placeholders.
    withheld: Mutex<Vec<String>>,
}

impl<'a> Server<'a> {
    /// Creates the server for `task` on `host`.
    pub(super) fn new(host: &'a Host, trees: &'a Trees, task: &'a Task<'a>) -> Self {
        Self {
            host,
            trees,
            task,
            publications: Semaphore::new(FAN_OUTS_MAX),
            mine_names: Mutex::default(),
            renderings: Semaphore::new(RENDERINGS_MAX),
            renderer: Semaphore::new(1),
            withheld: Mutex::default(),
        }
    }

    /// Answers the questions that arrive through `tunnel`, until the future is dropped.
    pub(super) async fn serve(&self, tunnel: &Tunnel) -> ! {
        let accept = move |()| async move { Some((tunnel.accept().await.ok()?, ())) };
        let streams = futures::stream::unfold((), accept);
        let serve_one = move |stream| async move {
            if let Err(error) = self.serve_stream(stream).await {
                let error = one_line(&error.to_string());
                tracing::debug!(host = %self.host.id, error, "a question got no answer");
            }
        };
        streams.for_each_concurrent(QUESTIONS_MAX, serve_one).await;

        // The host's report may have arrived before the tunnel closed.
        std::future::pending().await
    }

    /// Replaces the placeholders in the host's `outcome` with the errors behind them, unless
    /// another host will read it. The failure of a mine function goes only to the operator.
    pub(super) fn reveal_reasons(&self, outcome: &mut Outcome) {
        if self.task.is_for_host && (outcome.success || self.task.mine.is_none()) {
            return;
        }

        let value = &mut outcome.value;
        let mut replacements_left = REPLACEMENTS_MAX;
        for (index, reason) in self.withheld.lock().iter().enumerate() {
            replace_in(value, &placeholder(index), reason, &mut replacements_left);
        }
    }

    /// Reads the question on `stream`, and sends its answer.
    async fn serve_stream(&self, mut stream: Stream) -> Result<(), TunnelError> {
        let answer = match stream.receive(QUESTION_BYTES_MAX).await? {
            Question::Revisions => self.revisions().await,
            Question::Read(read) => self.read(read).await,
            Question::Pillar(question) => self.pillar(question).await,
            Question::Mine { target, name } => self.mine(&target, &name).await,
            Question::Publish { target, call } => self.publish(&target, call).await,
        };
        stream.send(&answer.unwrap_or_else(Answer::Refused)).await
    }

    async fn revisions(&self) -> Result<Answer, String> {
        let files = self.trees.files().await.map_err(|error| self.withhold(&error))?;
        Ok(Answer::Revisions(files.revisions.clone()))
    }

    async fn read(&self, read: ObjectReadRequest) -> Result<Answer, String> {
        let files = self.trees.files().await.map_err(|error| self.withhold(&error))?;
        let parts = tokio::task::spawn_blocking(move || files.read(&read)).await;
        let parts = parts.map_err(|error| self.withhold(&error))?;
        parts.map(Answer::Parts).map_err(|error| self.withhold(&error))
    }

    async fn pillar(&self, question: PillarQuestion) -> Result<Answer, String> {
        let mut task = self.trees.pillar.task(self.host, self.task.call, question)?;
        let Ok(rendering) = self.renderings.try_acquire() else {
            return Err(format!(
                "the host has asked for its pillar more than {RENDERINGS_MAX} times in one call, \
                 counting its reads of Vault; use reload_pillar in fewer states, or fewer paths"
            ));
        };
        rendering.forget();

        let _turn = self.renderer.acquire().await;
        if task.has_host_access {
            let modules = self
                .trees
                .custom_modules()
                .await
                .map_err(|error| self.withhold(&error.to_string()))?;
            task.sources
                .custom_modules
                .extend(modules.into_iter().map(|(path, content)| (path, content.into())));
        }
        let pillar = self.trees.pillar.render(&task).await;
        pillar.map(Answer::Pillar).map_err(|reason| self.withhold(&reason))
    }

    async fn mine(&self, target: &Target, name: &str) -> Result<Answer, String> {
        let neighbours = self.neighbours()?;
        self.admit_mine_name(name)?;
        within_limit(neighbours.mine(Some(self.host), target, name).await?)
    }

    async fn publish(&self, target: &Target, call: Invocation) -> Result<Answer, String> {
        let neighbours = self.neighbours()?;
        let Ok(publication) = self.publications.try_acquire() else {
            return Err(format!(
                "the host has published more than {FAN_OUTS_MAX} calls in one call; publish fewer \
                 calls to wider targets"
            ));
        };
        publication.forget();
        within_limit(neighbours.publish(Some(self.host), target, call).await?)
    }

    /// Returns the hosts that this host may ask. Fails in an inner call.
    fn neighbours(&self) -> Result<&'a Neighbours, String> {
        let refusal = "a mine function or a published call cannot ask further hosts; make that \
                       call directly";
        self.task.neighbours.ok_or_else(|| refusal.to_owned())
    }

    /// Counts `name` among those that the host reads from the mine. Fails if it exceeds a limit.
    fn admit_mine_name(&self, name: &str) -> Result<(), String> {
        let mut names = self.mine_names.lock();
        if name.len() > MINE_NAME_BYTES_MAX
            || (names.len() >= FAN_OUTS_MAX && !names.contains(name))
        {
            return Err(format!(
                "one call can read at most {FAN_OUTS_MAX} names of up to {MINE_NAME_BYTES_MAX} \
                 bytes from the mine; use fewer or shorter names"
            ));
        }
        names.insert(name.into());
        Ok(())
    }

    /// Remembers `reason` for the operator, and returns the text that the host gets instead.
    fn withhold(&self, reason: &impl ToString) -> String {
        let reason = one_line(&reason.to_string());
        let mut withheld = self.withheld.lock();
        let index = withheld.iter().position(|known| *known == reason).unwrap_or(withheld.len());
        if index == withheld.len() && index < REASONS_MAX {
            withheld.push(reason);
        }
        placeholder(index)
    }
}

/// Returns the answer with `returns`. Fails if they are too large.
fn within_limit(returns: Vec<PeerReturn>) -> Result<Answer, String> {
    let bytes: usize = returns.iter().map(|each| each.value.to_string().len()).sum();
    if bytes > RETURNS_BYTES_MAX {
        return Err(format!(
            "the values of the other hosts exceed the limit of {RETURNS_BYTES_MAX} bytes; narrow \
             the target"
        ));
    }
    Ok(Answer::Returns(returns))
}

/// Returns the text that stands for the withheld error with this `index`.
fn placeholder(index: usize) -> String {
    format!("(error {} of salt-ssh)", index + 1)
}

/// Replaces `placeholder` with `reason` in the strings of `value`, at most `left` times.
fn replace_in(value: &mut Value, placeholder: &str, reason: &str, left: &mut usize) {
    match value {
        Value::String(text) => {
            let count = text.matches(placeholder).take(*left).count();
            if count > 0 {
                *text = text.replacen(placeholder, reason, count);
                *left -= count;
            }
        }
        Value::Array(items) => {
            items.iter_mut().for_each(|item| replace_in(item, placeholder, reason, left));
        }
        Value::Object(fields) => {
            fields.values_mut().for_each(|field| replace_in(field, placeholder, reason, left));
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
