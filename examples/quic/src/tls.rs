//! Mutual authentication: both sides show a certificate from the authority of the cluster.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::NodeId;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::rustls::client::{Resumption, WebPkiServerVerifier};
use quinn::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use quinn::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use quinn::rustls::{self, RootCertStore};
use quinn::{Connection, Endpoint, TransportConfig};
use webpki::EndEntityCert;

use crate::chain::ShortChains;

/// The DNS name that every certificate contains, in addition to the name of its node.
///
/// A dialer knows only an address, so TLS checks this name. The greeting then tells which node name
/// the certificate must contain.
pub const SERVER_NAME: &str = "node.ordu.internal";

/// Keeps a session without frames below quinn's idle timeout of 30 s.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// The certificates and the key of a node.
#[derive(Debug)]
pub struct Credentials {
    /// The certificate of the authority. All nodes that it has certified are trusted.
    pub authority: CertificateDer<'static>,
    /// The certificate of this node, for two DNS names: the node's name and [`SERVER_NAME`].
    pub certificate: CertificateDer<'static>,
    /// The private key of `certificate`.
    pub key: PrivateKeyDer<'static>,
}

/// Returns the settings of TLS for dialing and for accepting.
pub(crate) fn settings(
    credentials: Credentials,
) -> Result<(rustls::ClientConfig, rustls::ServerConfig), Box<dyn Error + Send + Sync>> {
    let Credentials { authority, certificate, key } = credentials;
    #[allow(deprecated, reason = "ring has no post-quantum algorithms, but it builds quickly")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add(authority)?;
    let roots = Arc::new(roots);

    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let mut server = rustls::ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(ShortChains(verifier.build()?)))
        .with_single_cert(vec![certificate.clone()], key.clone_key())?;
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider.clone());
    let mut client = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ShortChains(verifier.build()?)))
        .with_client_auth_cert(vec![certificate], key)?;
    // A resumed session would not check whether a certificate has expired.
    client.resumption = Resumption::disabled();
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok((client, server))
}

/// Opens a socket that both dials and accepts with `credentials`.
pub(crate) fn endpoint(
    listen: SocketAddr,
    credentials: Credentials,
) -> Result<Endpoint, Box<dyn Error + Send + Sync>> {
    let (client, server) = settings(credentials)?;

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
    node.as_str() != SERVER_NAME && verify() == Some(true)
}
