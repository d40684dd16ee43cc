//! `saltern-master join`, which requests certificates and the state secret from the masters that
//! the join token lists, one after another.

use super::token::{self, TokenError};
use super::{BootstrapError, prepare, require_vacant};
use crate::http::send_call;
use saltern_api_types::endpoints::{Endpoint, JoinCluster};
use saltern_api_types::{ApiError, ApiErrorBody, ApiErrorCode, JoinGrant, JoinRequest, Joiner};
use saltern_config::Config;
use saltern_consensus::pki::{Credentials, PkiError, certificate_from_pem, tls};
use saltern_wire::crypto::{Fingerprint, Identity};
use saltern_wire::feature_level::{self, NewerVersionError};
use saltern_wire::io::{Address, Disk, Entropy, draw};
use saltern_wire::{ClusterId, Decoder, MasterId, RequestId};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, rustls};
use zeroize::Zeroizing;

/// The time allowed for connecting to one master, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The time allowed for one master's response. It covers two proposals, each with its own timeout,
/// and the network delay.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason why this machine did not join the cluster. No files are left behind.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The text is not a valid join token.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// TLS cannot be set up.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// No master listed in the token could serve the request. There is one message per master.
    #[error("cannot join through any master listed in the token: {}; check that they are running \
             and that their API port is reachable", .0.join("; "))]
    Unreached(Vec<String>),
    /// A master refused the request.
    #[error("the master at {address} refused the join request: {failure}")]
    Refused {
        /// The master's address.
        address: Address,
        /// The master's error.
        failure: ApiError,
    },
    /// A master's grant contradicts itself or the token.
    #[error(
        "cannot join: the master at {address} sent unusable credentials: {cause}; check that \
         master with `saltern doctor`, then join again with a new token"
    )]
    Grant {
        /// The master's address.
        address: Address,
        /// A description of the problem.
        cause: String,
    },
}

impl JoinError {
    /// Returns the process exit code for this error, following sysexits.h.
    ///
    /// The codes are 64 for a malformed token, 69 if no master responded, 70 for an unusable grant
    /// or TLS setup, and 78 for an unusable directory. A refusal gives the code of its API error,
    /// such as 75 if the same token may work later or 77 if it was denied.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Token(_) => 64,
            Self::Unreached(_) => 69,
            Self::Refused { failure, .. } => failure.code.exit_code(),
            Self::Grant { .. } | Self::Pki(_) => 70,
            Self::Bootstrap(_) => 78,
        }
    }
}

/// The result of a successful join. Its `Display` output is the report for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// This master's id.
    pub master: MasterId,
    /// This master's name.
    pub name: String,
    /// The fingerprint of the cluster's CA, which minions pin in their configuration.
    pub ca_fingerprint: Fingerprint,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The path of the file that contains the API's bearer token.
    pub api_token_file: PathBuf,
}

impl fmt::Display for Joined {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "cluster         {}", self.cluster)?;
        writeln!(f, "master          {} ({})", self.name, self.master)?;
        writeln!(f, "CA fingerprint  {}", self.ca_fingerprint)?;
        writeln!(f, "data directory  {}", self.data_dir.display())?;
        writeln!(f, "bootstrap token {}", self.api_token_file.display())?;
        writeln!(f)?;
        writeln!(
            f,
            "Start this master with the same configuration. It catches up with the cluster before \
             it can vote:"
        )?;
        write!(f, "{}", super::START_COMMANDS)
    }
}

/// Joins the cluster that issued `token`, with the name and addresses in `config`, and writes this
/// master's data directory.
///
/// Fails if the token is malformed or the directory is unusable, if no master responds, or if a
/// master refuses or sends an invalid grant.
pub async fn join(
    config: &Config,
    token: &str,
    disk: &dyn Disk,
    entropy: &dyn Entropy,
) -> Result<Joined, JoinError> {
    let token = token::read(token)?;
    require_vacant(disk, &config.data_dir)?;
    let identity = Identity::from_seed(*Zeroizing::new(draw(entropy)));
    let request = JoinRequest::new(
        token.secret.clone(),
        joiner(config, &identity, feature_level::supported()),
        &identity,
    );

    // Use the same request id at every master, so that a retry after a lost response gets the
    // original result.
    let request_id = RequestId::from_bytes(draw(entropy));
    let client = Arc::new(tls::pinned_client(token.ca_fingerprint)?);
    let mut unreached = Vec::new();

    // Try the masters in order until one grants the request or definitely refuses it.
    for address in &token.addresses {
        let grant = match request_grant(address, Arc::clone(&client), &request, request_id).await {
            Ok(grant) => grant,
            Err(JoinAttemptError::TryAnother(cause)) => {
                unreached.push(format!("{address}: {cause}"));
                continue;
            }
            Err(JoinAttemptError::Refused(failure)) => {
                return Err(JoinError::Refused { address: address.clone(), failure });
            }
        };

        // The grant holds this master's id and certificates. Verify it, and write the data
        // directory.
        let unusable = |cause: String| JoinError::Grant { address: address.clone(), cause };
        let credentials = credentials_from_grant(config, identity, grant, token.ca_fingerprint)
            .map_err(|error| unusable(error.to_string()))?;
        prepare(disk, entropy, config, &credentials, None)?;

        return Ok(Joined {
            cluster: credentials.cluster,
            master: credentials.master,
            name: credentials.name,
            ca_fingerprint: credentials.ca.fingerprint(),
            data_dir: config.data_dir.clone(),
            api_token_file: config.api_token_file.clone(),
        });
    }

    Err(JoinError::Unreached(unreached))
}

/// Builds the description of this machine that is sent in a join or rejoin request. `level` is the
/// feature level that its build supports.
pub fn joiner(config: &Config, identity: &Identity, level: u32) -> Joiner {
    Joiner {
        name: config.id.clone(),
        public_key: identity.public_key(),
        endpoints: config.endpoints(),
        region: config.region.clone(),
        zone: config.zone.clone(),
        level,
    }
}

/// The reason why a master cannot use the grant that it has received.
#[derive(Debug, thiserror::Error)]
pub enum GrantError {
    /// The grant comes from a cluster with another CA.
    #[error("that master's CA has the fingerprint {found}, but {pinned} was expected")]
    OtherCa {
        /// The fingerprint of the grant's CA.
        found: Fingerprint,
        /// The expected fingerprint.
        pinned: Fingerprint,
    },
    /// The cluster uses features that this build lacks.
    #[error(transparent)]
    NewerVersion(#[from] NewerVersionError),
    /// A key or a certificate cannot be decoded.
    #[error("{0}")]
    Malformed(String),
    /// The certificates and the master list do not belong together.
    #[error("{0}")]
    Inconsistent(String),
    /// The master list lacks the new master.
    #[error("the master list that it sent does not include this machine")]
    NotListed,
}

/// Verifies a `grant`, the cluster's response to a join request, against the `pinned` CA
/// fingerprint, and converts it into this master's credentials. The new master has no share of the
/// CA's key yet.
///
/// Fails with a message if the CA differs, the cluster's feature level (the version of the features
/// that it uses) is too new for this build, or the grant is malformed or inconsistent.
pub fn credentials_from_grant(
    config: &Config,
    identity: Identity,
    grant: JoinGrant,
    pinned: Fingerprint,
) -> Result<Credentials, GrantError> {
    if grant.ca.fingerprint() != pinned {
        return Err(GrantError::OtherCa { found: grant.ca.fingerprint(), pinned });
    }

    if grant.level > feature_level::supported() {
        return Err(NewerVersionError::level("that cluster", grant.level).into());
    }

    let mut state_secret = Zeroizing::new([0; 32]);
    hex::decode_to_slice(&grant.state_secret, state_secret.as_mut_slice()).map_err(|_| {
        GrantError::Malformed("the cluster encryption key is not 64 hexadecimal digits".to_owned())
    })?;

    let pem = |what: &str, text: &str| {
        certificate_from_pem(what, text).map_err(|error| GrantError::Malformed(error.to_string()))
    };
    let credentials = Credentials {
        cluster: grant.cluster,
        master: grant.master,
        name: config.id.clone(),
        endpoints: config.endpoints(),
        region: config.region.clone(),
        zone: config.zone.clone(),
        identity: Arc::new(identity),
        certificate: grant.certificate,
        ca: grant.ca,
        ca_certificate: pem("the CA certificate", &grant.ca_certificate_pem)?,
        ca_certificate_pem: grant.ca_certificate_pem,
        tls_certificate: pem("the master certificate", &grant.tls_certificate_pem)?,
        tls_certificate_pem: grant.tls_certificate_pem,
        ring: saltern_consensus::pki::keyring::Keyring::new(&state_secret),
        shares: saltern_consensus::pki::keyring::Keyring::of_shares(None),
        state_secret,
        master_list: grant.master_list,
    };

    // The certificates must be consistent, and the signed master list must contain this master.
    credentials.check().map_err(|error| GrantError::Inconsistent(error.cause))?;
    let master_list = credentials
        .master_list
        .verify(&credentials.ca)
        .map_err(|error| GrantError::Inconsistent(error.to_string()))?;
    if master_list.master(credentials.master).is_none() {
        return Err(GrantError::NotListed);
    }

    Ok(credentials)
}

/// The reason why one master did not grant a join request.
enum JoinAttemptError {
    /// The master was unreachable or had a temporary problem, so another master may grant the
    /// request.
    TryAnother(String),
    /// Every master would refuse this request, so there is no point in trying another.
    Refused(ApiError),
}

/// Describes an error from connecting to a master, which includes the TLS handshake.
fn describe_connect_error(error: &std::io::Error) -> String {
    use rustls::CertificateError::{BadSignature, UnknownIssuer};

    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature)) => {
            "the master at this address belongs to another cluster than the join token; create a \
             new token with `saltern cluster join-token`"
                .to_owned()
        }
        Some(_) | None => error.to_string(),
    }
}

/// Sends the join request to the master at `address` over TLS, and returns the credentials that it
/// grants.
async fn request_grant(
    address: &Address,
    client: Arc<rustls::ClientConfig>,
    request: &JoinRequest,
    request_id: RequestId,
) -> Result<JoinGrant, JoinAttemptError> {
    let try_another = |cause: &dyn fmt::Display| JoinAttemptError::TryAnother(cause.to_string());
    let server = rustls::pki_types::ServerName::try_from(address.host().to_owned())
        .map_err(|error| try_another(&error))?;
    let connect = async {
        let stream = TcpStream::connect((address.host(), address.port())).await?;
        TlsConnector::from(client).connect(server, stream).await
    };
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, connect)
        .await
        .map_err(|_| {
            try_another(&format!(
                "timed out after {} s while connecting",
                CONNECT_TIMEOUT.as_secs()
            ))
        })?
        .map_err(|error| try_another(&describe_connect_error(&error)))?;

    let host = address.to_string();
    let exchange = send_call(stream, &host, JoinCluster.body(request), Some(request_id));
    let (status, body) = tokio::time::timeout(RESPONSE_TIMEOUT, exchange)
        .await
        .map_err(|_| {
            try_another(&format!(
                "timed out after {} s waiting for a response",
                RESPONSE_TIMEOUT.as_secs()
            ))
        })?
        .map_err(|error| try_another(&error))?;

    if status.is_success() {
        let answer: <JoinCluster as Endpoint>::Response =
            Decoder::RECORD.json(&body).map_err(|error| try_another(&error))?;
        return Ok(answer.value);
    }

    // Another master may help after a temporary error. All other errors are final.
    let Ok(ApiErrorBody { error: failure }) = Decoder::RECORD.json(&body) else {
        return Err(try_another(&format!("unexpected response with HTTP status {status}")));
    };

    match failure.code {
        ApiErrorCode::NoQuorum
        | ApiErrorCode::Unknown
        | ApiErrorCode::Busy
        | ApiErrorCode::Unavailable
        | ApiErrorCode::Internal => Err(try_another(&failure)),
        ApiErrorCode::Invalid
        | ApiErrorCode::NotFound
        | ApiErrorCode::NoMatch
        | ApiErrorCode::Denied
        | ApiErrorCode::Forbidden
        | ApiErrorCode::Conflict => Err(JoinAttemptError::Refused(failure)),
    }
}
