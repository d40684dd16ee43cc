//! Findings about masters that are reported to have handed out a wrong share of the CA's key.

use super::Finding;
use saltern_api_types::member::WrongDealer;

/// Returns the error finding for a report that the master `dealer` gave the master `witness` a
/// wrong share of the CA's private key, which is split among the masters.
///
/// No other master can verify such a report, so the remedy names both as suspects.
pub fn judge_dealer(WrongDealer { dealer, witness }: &WrongDealer) -> Finding {
    let text = format!("{witness} reports that {dealer} sent it an invalid share of the CA key");
    let remedy = format!(
        "either {dealer} or {witness} is faulty or compromised; run `saltern cluster remove \
         {dealer}`, or remove {witness} instead if it reports several masters; see \
         runbook/certificate.md in the documentation"
    );
    Finding::error("certificates", dealer, text, remedy)
}
