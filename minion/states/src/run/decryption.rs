//! Decrypts the pillar of a minion that renders it from its own files, with that minion's keys.

use super::engine::TemplateHost;
use saltern_modules::gpg::SALT_KEYDIR;
use saltern_sls::{Decrypt, DecryptError};
use saltern_system::gpg;
use std::path::Path;

impl Decrypt for TemplateHost {
    fn gpg(&self, message: &str) -> Result<Vec<u8>, DecryptError> {
        let run_context = Self::run_context().ok_or_else(|| {
            DecryptError::Failed("a pillar was decrypted after its run; this is a bug".into())
        })?;
        let keydir = run_context.option("gpg_keydir");
        let plain = gpg::decrypt(Some(Path::new(keydir.as_str().unwrap_or(SALT_KEYDIR))), message)
            .map_err(|error| DecryptError::Failed(error.to_string()))?;

        // Masters store results and show them to others, so a minion with masters masks the value.
        if !self.masterless {
            let text = str::from_utf8(&plain).ok();
            run_context.secrets.hide(text.map(|text| text.trim().to_owned()));
        }
        Ok(plain)
    }

    fn is_minion(&self) -> bool {
        true
    }
}
