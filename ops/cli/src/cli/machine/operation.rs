//! Starts operations on machines, follows them to their end, and reads the cluster's machines.

use super::pages::result_word;
use crate::cli::progress::{self, Ending, Followed};
use crate::cli::{CliError, Session};
use crate::output::progress::{Frame, Mark, Row};
use saltern_api_types::Answer;
use saltern_api_types::endpoints::{
    Call, Endpoint, ListMachines, ShowMachineOperation, StartMachineOperation,
};
use saltern_api_types::query::OperationQuery;
use saltern_model::cloud::operation::{MachineTask, OperationStage, TaskStatus};
use saltern_model::cloud::{MachineList, MachineRequest, Operation};
use saltern_system::clock::SystemEntropy;
use saltern_wire::io::draw;
use saltern_wire::{JobId, LogicalTime, RequestId};

/// Starts an operation, shows its progress on stderr, and returns its final record.
///
/// Fails if the request is invalid or refused, or in the ways of [`follow`].
pub async fn run(request: MachineRequest, session: &mut Session) -> Result<Operation, CliError> {
    let id = session.client.next_request_id();
    let jid = start(&request, id, session).await?;
    follow(jid, session).await
}

/// Runs a plan or a query without showing its tasks, and returns its final record.
///
/// Fails if the request is invalid or refused, or if no master responds for ten minutes.
pub async fn inspect(
    request: MachineRequest,
    session: &mut Session,
) -> Result<Operation, CliError> {
    // The id from `--request-id` is kept for the change that may follow.
    let id = RequestId::from_bytes(draw(&SystemEntropy));
    let jid = start(&request, id, session).await?;

    session.screen.progress("asking the providers …")?;
    let operation = progress::wait(jid, session).await;
    session.screen.progress("")?;
    operation
}

/// Shows the progress of operation `jid` on stderr, and returns its final record.
///
/// Fails if there is no such operation, if no master responds for ten minutes, or if a signal
/// arrives.
pub async fn follow(jid: JobId, session: &mut Session) -> Result<Operation, CliError> {
    let is_quiet = false;
    let hint = format!(
        "To follow the operation again, run: saltern machine follow {jid}\nTo end it, run: saltern \
         machine cancel {jid}"
    );
    match progress::follow(jid, &hint, is_quiet, session).await? {
        Ending::Ended(operation) => Ok(operation),
        Ending::Detached(code) => Err(CliError::Detached(code)),
    }
}

/// Has all providers listed, and returns the updated machines. A provider or a cloud minion that
/// has failed is in the list's `errors`.
///
/// Fails if a request fails.
pub async fn query(session: &mut Session) -> Result<MachineList, CliError> {
    let operation = inspect(MachineRequest::Query, session).await?;
    let mut list = current_list(session).await?;
    if !operation.errors.is_empty() {
        list.errors = operation.errors.iter().map(ToString::to_string).collect();
    }
    Ok(list)
}

/// Returns the machines with every change that the cluster has committed.
///
/// Fails if the request fails, or if there is no quorum.
pub async fn current_list(session: &mut Session) -> Result<MachineList, CliError> {
    session.client.set_consistent(true);
    stored_list(session).await
}

/// Returns the machines as one master has stored them. Fails if the request fails.
pub async fn stored_list(session: &mut Session) -> Result<MachineList, CliError> {
    let response = session.client.send(ListMachines).await?;
    session.unwrap_response(response)
}

async fn start(
    request: &MachineRequest,
    id: RequestId,
    session: &mut Session,
) -> Result<JobId, CliError> {
    request.check().map_err(|error| CliError::Usage(error.to_string()))?;
    let response =
        session.client.send_with_id(StartMachineOperation.body(request), Some(id)).await?;
    let operation: Operation = session.unwrap_response(response)?;
    Ok(operation.jid)
}

impl Followed for Operation {
    fn next_view(jid: JobId) -> Call<Answer<Self>> {
        ShowMachineOperation { jid }.query(&OperationQuery { wait: true })
    }

    fn frame(&self, _now: LogicalTime) -> Frame {
        let function = self.request.function();
        let title = format!("Operation {}: {function}, started by {}", self.jid, self.user);
        let mut frame = Frame { title, ..Frame::default() };

        match self.stage {
            OperationStage::Queued => {
                frame.notes.push("Waiting for an earlier operation on the same machines.".into());
            }
            OperationStage::Inspecting | OperationStage::Running => {
                frame.rows = self.tasks.iter().map(|task| task_row(&self.request, task)).collect();
            }
            // The command prints the results on stdout.
            OperationStage::Finished => {}
        }
        frame
    }

    fn has_ended(&self) -> bool {
        self.is_finished()
    }
}

/// Returns the row of the progress display for `task`.
fn task_row(request: &MachineRequest, task: &MachineTask) -> Row {
    let mark = match task.status {
        TaskStatus::Waiting if task.comment.is_none() => Mark::Pending,
        TaskStatus::Waiting => Mark::Waiting,
        TaskStatus::Requesting | TaskStatus::Enrolling => Mark::Running,
        TaskStatus::Changed | TaskStatus::Unchanged => Mark::Succeeded,
        TaskStatus::Failed => Mark::Failed,
        TaskStatus::Skipped => Mark::Skipped,
    };
    let word = if mark == Mark::Pending { "" } else { result_word(request, task.status) };
    let comment = task.comment.as_ref().map(ToString::to_string);
    Row::new(mark, task.name.as_str(), comment.as_deref().unwrap_or(word))
}
