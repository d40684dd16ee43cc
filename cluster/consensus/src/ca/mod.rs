//! The cluster's certificate authority (CA). No single master has the CA's key. A majority of the
//! masters signs with it together.
//!
//! ```text
//!   signing:          each signer derives the bytes from its own tables ─▶ one signature
//!   sharing:          voters change ─▶ each new holder fetches its parts ─▶ stores its share
//!   saltern_members:  a new master list is planned ─▶ signed ─▶ put into effect
//! ```
//!
//! The key is split into shares among the voters ([`saltern_wire::crypto::threshold`]). The
//! complete key exists only in the root key file, which `init` writes for offline storage, and on
//! the voter of a cluster that has only one.
//!
//! A master signs only what the log has decided, never bytes that a peer sends. A compromised
//! master therefore cannot obtain a signature for anything that the others have not committed.
//! Before signing, a master catches up with every write that was acknowledged anywhere. The disks
//! of a minority of masters are not enough to sign, whether or not those masters are still members.

pub mod root_key;
pub mod sharing;
pub mod signing;

use crate::handle::ProposeError;
use crate::pki::signer::CaError;
use saltern_api_types::{ApiError, ApiErrorCode};

/// The beginning of the message of every [`CaSigningError`].
const CANNOT_SIGN: &str =
    "cannot sign with the cluster's CA key, which needs a majority of the masters";

/// The reason why no majority of the masters has contributed to a CA signature.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CaSigningError {
    /// No majority has confirmed that this master is current.
    #[error("{CANNOT_SIGN}: {0}")]
    Unconfirmed(String),
    /// The replicated state does not allow the signature, or cannot be read.
    #[error("{CANNOT_SIGN}: {0}")]
    State(String),
    /// Too few of the masters that hold a share of the key have signed.
    #[error("{CANNOT_SIGN}: {0}")]
    TooFewShares(String),
}

impl From<CaError> for CaSigningError {
    fn from(error: CaError) -> Self {
        Self::State(error.to_string())
    }
}

impl From<ProposeError> for CaError {
    fn from(error: ProposeError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<CaSigningError> for ApiError {
    fn from(error: CaSigningError) -> Self {
        Self::new(
            ApiErrorCode::Busy,
            format!("{error}; check `saltern cluster status` and try again, which is safe"),
        )
    }
}
