//! Findings about masters that are reported to have handed out a wrong share of the CA's key.

use super::Finding;
use saltern_wire::api::member::WrongDealer;

/// Returns the error finding for a report that the master `dealer` gave the master `witness` a
/// wrong share of the CA's private key, which is split among the masters.
///
/// No other master can verify such a report, so the remedy names both as suspects.
pub fn judge_dealer(WrongDealer { dealer, witness }: &WrongDealer) -> Finding {
    let text = format!("it dealt a wrong part of the CA's key, as {witness} reports");
    let remedy = format!(
        "{dealer} or {witness} is faulty or hostile: remove {dealer} with `saltern cluster \
         remove`, or {witness} if it reports several masters (runbook: certificate)"
    );
    Finding::error("certificates", dealer, text, remedy)
}
