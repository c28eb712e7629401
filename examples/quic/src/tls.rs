//! Mutual authentication: both sides show a certificate from the authority of the cluster.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::NodeId;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::rustls::pki_types::CertificateDer;
use quinn::rustls::{ClientConfig, ServerConfig};
use quinn::{Connection, Endpoint, TransportConfig};
use webpki::EndEntityCert;

/// A dialer must name a server, but knows only an address. The name is neither sent nor checked.
pub(crate) const SERVER_NAME: &str = "node.invalid";

/// Keeps a session without frames below quinn's idle timeout of 30 s.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Opens a socket that both dials and accepts, with the settings from `Credentials::to_rustls`.
pub(crate) fn endpoint(
    listen: SocketAddr,
    (client, server): (ClientConfig, ServerConfig),
) -> Result<Endpoint, Box<dyn Error + Send + Sync>> {
    // Each stream and the datagrams have a receive buffer, so allow only what a session needs: one
    // stream for the handshake, and one for each lane.
    let mut transport = TransportConfig::default();
    transport.max_concurrent_bidi_streams(1_u8.into()).max_concurrent_uni_streams(2_u8.into());
    transport.datagram_receive_buffer_size(None).keep_alive_interval(Some(KEEP_ALIVE));
    let transport = Arc::new(transport);

    let mut server =
        quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(server)?));
    server.transport_config(transport.clone());
    let mut client = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(client)?));
    client.transport_config(transport);
    let mut endpoint = Endpoint::server(server, listen)?;
    endpoint.set_default_client_config(client);
    Ok(endpoint)
}

/// Returns whether the peer's certificate contains the name `node`. Without this check, each member
/// could act as any other member.
pub(crate) fn is_certified(connection: &Connection, node: &NodeId) -> bool {
    let verify = || {
        let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer>>().ok()?;
        let certificate = EndEntityCert::try_from(chain.first()?).ok()?;
        // The usual rules for wildcards and upper case would also match the names of other nodes.
        Some(certificate.valid_dns_names().any(|name| name == node.as_str()))
    };
    verify() == Some(true)
}
