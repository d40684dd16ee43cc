//! The client for the stock minion. It speaks ZMTP on loopback, signs in with a real RSA key, and
//! then seals any message as a request.

use crate::case::Answer;
use crate::encode::{self, Format};
use crate::master::Master;
use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use openssl::hash::MessageDigest;
use openssl::pkey::{PKey, Private};
use openssl::rsa::{Padding, Rsa};
use openssl::sign::Signer;
use openssl::symm::{self, Cipher};
use saltern_api_types::GatewayState;
use saltern_node::GatewayConfig;
use saltern_pubsub::zmq::{ConnectionLimits, ZmqTransport};
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The id of the stock minion.
pub(crate) const MINION: &str = "stock-1";

/// The time for which the minion waits for the gateway.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The text with which every plaintext begins.
const PREFIX: &[u8] = b"pickle::";

/// The length of the AES key at the start of a symmetric key, in bytes. The rest is for the HMAC.
const AES_KEY_BYTES: usize = 24;
const IV_BYTES: usize = 16;
const MAC_BYTES: usize = 32;
const NONCE_BYTES: usize = 32;

/// OpenSSL's `RSA_X931_PADDING`.
const X931_PADDING: i32 = 5;

/// The flags of a ZMTP frame.
const MORE: u8 = 1;
const LONG: u8 = 2;
const COMMAND: u8 = 4;

static KEY: LazyLock<Rsa<Private>> =
    LazyLock::new(|| Rsa::generate(2048).expect("OpenSSL generates a key"));

/// The stock minion, for one start of the master.
pub(crate) struct StockMinion {
    request_port: SocketAddr,
    publish_port: SocketAddr,
    credentials: Option<Credentials>,
    /// The connection to the publish port, which is the minion's session while it is open.
    subscription: Option<TcpStream>,
    requests: u64,
}

/// The secrets of a minion that has signed in.
#[derive(Clone)]
struct Credentials {
    session_key: Vec<u8>,
    publication_key: Vec<u8>,
    token: Vec<u8>,
}

/// Returns the minion's public key in PEM format.
pub(crate) fn public_key() -> anyhow::Result<String> {
    Ok(String::from_utf8(KEY.public_key_to_pem()?)?)
}

impl StockMinion {
    /// Returns the minion, and the configuration of a gateway on free ports.
    pub(crate) fn with_gateway() -> anyhow::Result<(Self, GatewayConfig)> {
        // No other test takes the ports of this address before the gateway has bound them.
        let [.., high, low] = std::process::id().to_be_bytes();
        let interface = Ipv4Addr::new(127, 254, high, low.clamp(1, 254));
        let listeners = [TcpListener::bind((interface, 0))?, TcpListener::bind((interface, 0))?];
        let request_port = listeners[0].local_addr()?;
        let publish_port = listeners[1].local_addr()?;

        let gateway = GatewayConfig {
            transport: ZmqTransport::new(ConnectionLimits::with_gateway())?.stock(),
            runtime: tokio::runtime::Handle::current(),
            interface: interface.into(),
            has_own_address: false,
            ret_port: request_port.port(),
            publish_port: publish_port.port(),
        };
        let minion =
            Self { request_port, publish_port, credentials: None, subscription: None, requests: 0 };
        Ok((minion, gateway))
    }

    /// Sends `envelope` as it is, and returns the reply.
    pub(crate) async fn send(&self, master: &Master, envelope: &Value) -> anyhow::Result<Answer> {
        let exchange = async {
            let mut stream = connect(master, self.request_port, "REQ").await?;
            let request = frame(0, &encode::encode(envelope, Format::MessagePack));
            stream.write_all(&[frame(MORE, b""), request].concat()).await?;
            receive(&mut stream).await
        };
        let Ok(Ok(reply)) = tokio::time::timeout(TIMEOUT, exchange).await else {
            return Ok(Answer::refused("the gateway does not reply"));
        };

        let reply = encode::decode(&reply).context("the gateway's reply is malformed")?;
        Ok(if reply == "bad load" { Answer::refused("bad load") } else { Answer::Accepted(reply) })
    }

    /// Adds the fields that authenticate a request to `load`, seals it, and returns the reply.
    pub(crate) async fn request(
        &mut self,
        master: &Master,
        load: &Value,
    ) -> anyhow::Result<Answer> {
        let Some(Credentials { session_key, token, .. }) = self.sign_in(master).await? else {
            return Ok(Answer::refused("the sign-in has failed"));
        };

        let mut request = json!({
            "id": MINION,
            "tok": encode::bytes(&token),
            "nonce": self.nonce(master),
            "ts": master.node.io.clock.wall_unix_micros() / 1_000_000,
        });
        for (name, value) in load.as_object().into_iter().flatten() {
            request[name] = value.clone();
        }
        let sealed = seal(&session_key, &encode::encode(&request, Format::MessagePack))?;
        let envelope = json!({
            "enc": "aes", "version": 3, "id": MINION, "load": encode::bytes(&sealed),
            "enc_algo": "OAEP-SHA1", "sig_algo": "PKCS1v15-SHA1",
        });

        // The reply with a pillar has a key of its own, and is left sealed.
        let answer = self.send(master, &envelope).await?;
        let Answer::Accepted(reply) = &answer else { return Ok(answer) };
        let Some(sealed) = encode::bytes_of(reply) else { return Ok(answer) };

        let plaintext = open(&session_key, &sealed)?;
        let value = encode::decode(plaintext.get(NONCE_BYTES..).context("a reply has no nonce")?)?;
        Ok(if value == false { Answer::refused("false") } else { Answer::Accepted(value) })
    }

    /// Subscribes to the publish port, and returns the first publication, which is the probe.
    pub(crate) async fn subscribe(&mut self, master: &Master) -> anyhow::Result<Answer> {
        let Some(Credentials { publication_key, .. }) = self.sign_in(master).await? else {
            return Ok(Answer::refused("the sign-in has failed"));
        };

        let exchange = async {
            let mut stream = connect(master, self.publish_port, "SUB").await?;
            stream.write_all(&frame(0, &[1])).await?;
            std::io::Result::Ok((receive(&mut stream).await?, stream))
        };
        let Ok(Ok((probe, stream))) = tokio::time::timeout(TIMEOUT, exchange).await else {
            return Ok(Answer::refused("the gateway sends no probe"));
        };
        self.subscription = Some(stream);

        // An earlier step may have renewed the key.
        let sealed = encode::bytes_of(&encode::decode(&probe)?["load"]).unwrap_or_default();
        let opened = open(&publication_key, &sealed).and_then(|load| encode::decode(&load));
        Ok(opened.map_or_else(Answer::refused, Answer::Accepted))
    }

    /// Signs in, unless the minion has done so. Returns `None` if the gateway sends no keys.
    async fn sign_in(&mut self, master: &Master) -> anyhow::Result<Option<Credentials>> {
        if self.credentials.is_some() {
            return Ok(self.credentials.clone());
        }

        let load = json!({
            "cmd": "_auth", "id": MINION, "nonce": self.nonce(master), "pub": public_key()?,
            "enc_algo": "OAEP-SHA1", "sig_algo": "PKCS1v15-SHA1",
        });
        let envelope = json!({"enc": "clear", "version": 3, "load": load});
        let Answer::Accepted(reply) = self.send(master, &envelope).await? else { return Ok(None) };

        let load = encode::decode(&encode::bytes_of(&reply["load"]).unwrap_or_default())?;
        let Some(session) = encode::bytes_of(&load["session"]) else { return Ok(None) };
        let mut token = vec![0; KEY.size() as usize];
        KEY.private_encrypt(b"salt", &mut token, Padding::from_raw(X931_PADDING))?;

        self.credentials = Some(Credentials {
            session_key: decrypt_key(&session)?,
            publication_key: decrypt_key(&encode::bytes_of(&load["aes"]).unwrap_or_default())?,
            token,
        });
        Ok(self.credentials.clone())
    }

    fn nonce(&mut self, master: &Master) -> String {
        self.requests += 1;
        format!("{:016x}{:016x}", master.node.io.clock.wall_unix_micros(), self.requests)
    }
}

/// Waits for the gateway's ports, connects to `port`, and sends the greeting of a ZeroMQ socket.
async fn connect(master: &Master, port: SocketAddr, socket: &str) -> std::io::Result<TcpStream> {
    let gateway = master.node.gateway.as_ref();
    while gateway.is_some_and(|gateway| gateway.ports().state != GatewayState::Listening) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let mut greeting = b"\xff\0\0\0\0\0\0\0\0\x7f\x03\x00NULL".to_vec();
    greeting.resize(64, 0);
    let ready = format!("\x05READY\x0bSocket-Type\0\0\0\x03{socket}");

    let mut stream = TcpStream::connect(port).await?;
    stream.set_nodelay(true)?;
    stream.write_all(&[greeting, frame(COMMAND, ready.as_bytes())].concat()).await?;
    stream.read_exact(&mut [0; 64]).await?;
    Ok(stream)
}

fn frame(flags: u8, body: &[u8]) -> Vec<u8> {
    match u8::try_from(body.len()) {
        Ok(len) => [&[flags, len][..], body].concat(),
        Err(_) => [&[flags | LONG][..], &(body.len() as u64).to_be_bytes()[..], body].concat(),
    }
}

/// Returns the last frame of the next message. Commands are skipped.
async fn receive(stream: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    loop {
        let flags = stream.read_u8().await?;
        let len = if flags & LONG == 0 {
            stream.read_u8().await?.into()
        } else {
            stream.read_u64().await?
        };

        let mut body = Vec::new();
        (&mut *stream).take(len).read_to_end(&mut body).await?;
        if flags & (MORE | COMMAND) == 0 {
            return Ok(body);
        }
    }
}

fn decrypt_key(encrypted: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut text = vec![0; encrypted.len()];
    let len = KEY.private_decrypt(encrypted, &mut text, Padding::PKCS1_OAEP)?;
    Ok(BASE64_STANDARD.decode(&text[..len])?)
}

/// Encrypts `load` with AES-192-CBC, and appends an HMAC-SHA256.
fn seal(key: &[u8], load: &[u8]) -> anyhow::Result<Vec<u8>> {
    let (aes_key, mac_key) = key.split_at(AES_KEY_BYTES);
    let mut sealed = vec![0; IV_BYTES];
    let plaintext = [PREFIX, load].concat();
    sealed.extend(symm::encrypt(Cipher::aes_192_cbc(), aes_key, Some(&[0; IV_BYTES]), &plaintext)?);

    let mac_key = PKey::hmac(mac_key)?;
    let mac = Signer::new(MessageDigest::sha256(), &mac_key)?.sign_oneshot_to_vec(&sealed)?;
    Ok([sealed, mac].concat())
}

/// Decrypts a message of the gateway, without checking its HMAC.
fn open(key: &[u8], sealed: &[u8]) -> anyhow::Result<Vec<u8>> {
    let (covered, _mac) = sealed.split_last_chunk::<MAC_BYTES>().context("no HMAC")?;
    let (iv, ciphertext) = covered.split_at_checked(IV_BYTES).context("no IV")?;
    let plaintext =
        symm::decrypt(Cipher::aes_192_cbc(), &key[..AES_KEY_BYTES], Some(iv), ciphertext)?;
    Ok(plaintext.strip_prefix(PREFIX).context("the plaintext has no prefix")?.to_vec())
}
