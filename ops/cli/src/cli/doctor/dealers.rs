//! Judges the reports of masters that dealt a wrong part of the CA's key.

use super::Finding;
use saltern_wire::api::member::WrongDealer;

/// Returns the finding for one report. Other masters cannot check a report, so the remedy names the
/// witness too.
pub fn judge_dealer(WrongDealer { dealer, witness }: &WrongDealer) -> Finding {
    let text = format!("it dealt a wrong part of the CA's key, as {witness} reports");
    let remedy = format!(
        "{dealer} or {witness} is faulty or hostile: remove {dealer} with `saltern cluster \
         remove`, or {witness} if it reports several masters (runbook: certificate)"
    );
    Finding::error("certificates", dealer, text, remedy)
}
