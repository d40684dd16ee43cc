//! The `file.decode` state, which writes a file whose content is given in base64.

use super::absolute_path_arg;
use crate::host::{Permissions, cannot};
use crate::source::Algorithm;
use crate::{Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, StateResult};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;

/// Checks the `file.decode` state.
pub(super) fn check(host: &Host, args: &Args) -> CheckResult {
    let name = absolute_path_arg(host, args, "name")?;
    args.choice("encoding_type", &["base64"])?;
    let algorithm = args.non_empty_text("checksum")?.unwrap_or_else(|| "md5".into());
    let algorithm = Algorithm::named(&algorithm).ok_or_else(|| {
        ArgumentError(format!("unknown checksum {algorithm:?} for the decoded file; use sha256"))
    })?;
    let content = decoded_content(host, args)?;

    let new = (algorithm.digest)(&mut content.as_slice()).map_err(cannot("hash", &name))?;
    let old = host.open(&name)?.map(|mut file| (algorithm.digest)(&mut file));
    let old = old.transpose().map_err(cannot("read", &name))?;
    if old.as_ref() == Some(&new) {
        return CheckOutcome::in_sync("File is in the correct state.");
    }

    // Salt's dry run reports no changes for a new file. That would hide the file from a plan.
    let changes = json!({"old": old, "new": new});
    let predicted = StateResult::new("File is set to be updated.", changes.clone());
    CheckOutcome::needs_change(predicted, move |host| {
        host.replace(&host.follow(&name)?, &mut content.as_slice(), Permissions::default())?;
        Ok(StateResult::new("File was updated.", changes))
    })
}

/// Returns the decoded bytes of `encoded_data`, or of the pillar value at `contents_pillar`.
fn decoded_content(host: &Host, args: &Args) -> Result<Vec<u8>, FunctionError> {
    args.at_most_one(&["encoded_data", "contents_pillar"])?;
    let mut encoded = match args.non_empty_text("contents_pillar")? {
        Some(key) => {
            let value = host.tree().pillar(&key, ":")?;
            value.as_str().map(str::to_owned).ok_or_else(|| {
                FunctionError::Failed(format!(
                    "Pillar data not found: {key} is missing or is not a string; set it to the \
                     file's content in base64"
                ))
            })?
        }
        None => args.non_empty_text("encoded_data")?.ok_or_else(|| {
            ArgumentError("specify the content with either encoded_data or contents_pillar".into())
        })?,
    };

    // The decoder's error is left out, because it quotes a byte of what may be a secret.
    encoded.retain(|character| !character.is_ascii_whitespace());
    BASE64_STANDARD.decode(encoded).map_err(|_| {
        FunctionError::Failed("The data is not valid base64; encode it with `base64`".into())
    })
}
