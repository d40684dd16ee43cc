//! The caller's end of the relay, which connects the streams of a host to the masters.

use super::{OPENING_BYTES_MAX, Request};
use crate::error::TunnelError;
use crate::stream::{Stream, StreamReceiver, StreamSender};
use crate::tunnel::Tunnel;
use saltern_wire::io::{Address, LinkReceiver, LinkSender, Transport, TransportError};
use saltern_wire::limits::NOISE_MESSAGE_BYTES_MAX;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The pause between two new streams of one host. Masters limit the connections per source address,
/// and all hosts share the caller's address, so one host must not use up that limit.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The only addresses to which the relay connects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MasterAddresses {
    /// The addresses at which masters accept sessions.
    pub sessions: BTreeSet<Address>,
    /// The addresses at which masters accept subscriptions.
    pub fanouts: BTreeSet<Address>,
}

/// The halves of a link to a master. A subscription has no sender.
type Halves = (Option<Box<dyn LinkSender>>, Box<dyn LinkReceiver>);

/// Relays the streams that the host opens on `tunnel` through `transport`, to the addresses that
/// `masters` holds at that time. Returns the reason once the tunnel has closed.
///
/// Dropping the future closes all links.
pub async fn serve(
    tunnel: &Tunnel,
    transport: Arc<dyn Transport>,
    masters: watch::Receiver<MasterAddresses>,
) -> TunnelError {
    // The tunnel limits the number of streams, and thereby the number of tasks.
    let mut links = JoinSet::new();
    loop {
        let stream = match tunnel.accept().await {
            Ok(stream) => stream,
            Err(reason) => return reason,
        };

        while links.try_join_next().is_some() {}
        let masters = masters.borrow().clone();
        links.spawn(relay(stream, transport.clone(), masters));
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

/// Opens the link that `stream` asks for, and passes messages on until either side ends.
async fn relay(mut stream: Stream, transport: Arc<dyn Transport>, masters: MasterAddresses) {
    let Ok(request) = stream.receive(OPENING_BYTES_MAX).await else { return };
    let (to_master, from_master) = match connect(request, transport.as_ref(), &masters).await {
        Ok(halves) => halves,
        Err(refusal) => {
            let _ = stream.send_bytes(refusal.as_bytes()).await;
            return;
        }
    };

    let (to_host, from_host) = stream.split();
    tokio::select! {
        _ = pass_to_host(from_master, to_host) => {}
        () = pass_to_master(from_host, to_master) => {}
    }
}

/// Opens the link for `request`. Fails with the text for the host, which is never empty.
async fn connect(
    request: Request,
    transport: &dyn Transport,
    masters: &MasterAddresses,
) -> Result<Halves, String> {
    let unreachable = |error: TransportError| {
        format!("the machine that runs `saltern ssh attach` cannot reach the master: {error}")
    };

    match request {
        Request::Dial(address) if masters.sessions.contains(&address) => {
            let link = transport.dial(&address).await.map_err(unreachable)?;
            Ok((Some(link.sender), link.receiver))
        }
        Request::Subscribe(address, capability) if masters.fanouts.contains(&address) => {
            let receiver = transport.subscribe(&address, capability).await.map_err(unreachable)?;
            Ok((None, receiver))
        }
        Request::Dial(address) | Request::Subscribe(address, _) => {
            Err(format!("{address} is not the address of one of the cluster's masters"))
        }
    }
}

/// Confirms the link to the host, and then passes the master's messages on until one side fails.
async fn pass_to_host(mut master: Box<dyn LinkReceiver>, mut host: StreamSender) -> Option<!> {
    host.send_bytes(&[]).await.ok()?;
    loop {
        let message = master.recv().await.ok()?;
        host.send_bytes(&message).await.ok()?;
    }
}

/// Passes the host's messages on until its stream ends. A message on a subscription also ends it.
async fn pass_to_master(mut host: StreamReceiver, mut master: Option<Box<dyn LinkSender>>) {
    while let Ok(message) = host.receive_bytes(NOISE_MESSAGE_BYTES_MAX).await {
        let Some(master) = &mut master else { return };
        if master.send(message).await.is_err() {
            // The other direction ends too, after it has delivered the master's last messages.
            std::future::pending::<()>().await;
        }
    }
}
