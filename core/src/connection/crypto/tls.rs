//! A channel that uses mutual TLS 1.3.
//!
//! The dialer knows only an address, so TLS checks only that a trusted authority has signed the
//! certificate of the peer. Each side then compares the name in the greeting with the certificate.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use std::io::{Read, Write};
use std::sync::{Mutex, MutexGuard};

use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError, Connection, Error, InvalidMessage};
use webpki::EndEntityCert;

use crate::api::transport::RejectionKind;
use crate::connection::crypto::channel::{Channel, ChannelError, Proof};
use crate::types::NodeId;

/// The ALPN protocol name, which keeps out other TLS services that share the certificate authority.
pub(crate) const PROTOCOL: &[u8] = b"ordu/1";

/// The error for a chain with too many intermediate certificates.
pub(crate) const LONG_CHAIN: CertificateError = CertificateError::ApplicationVerificationFailure;

/// The alerts by which a peer refuses a certificate.
const CERTIFICATE_ALERTS: [AlertDescription; 7] = [
    AlertDescription::AccessDenied,
    AlertDescription::BadCertificate,
    AlertDescription::CertificateExpired,
    AlertDescription::CertificateUnknown,
    AlertDescription::DecryptError,
    AlertDescription::UnknownCA,
    AlertDescription::UnsupportedCertificate,
];

/// The reader and the writer of a session share the lock. They hold it only while they compute.
pub(crate) struct TlsChannel(Mutex<Connection>);

impl TlsChannel {
    pub(crate) fn new(mut connection: Connection) -> Self {
        // The caller passes one record at a time, and takes the output at once.
        connection.set_buffer_limit(None);
        Self(Mutex::new(connection))
    }

    fn connection(&self) -> MutexGuard<'_, Connection> {
        self.0.lock().expect("no panic while the connection is locked")
    }
}

impl Channel for TlsChannel {
    fn encrypt_stream(&self, bytes: &mut Vec<u8>, start: usize) {
        let mut connection = self.connection();
        // Only a failed connection refuses bytes. The reader then ends the session.
        let _ = connection.writer().write_all(&bytes[start..]);
        bytes.truncate(start);
        while connection.wants_write() {
            connection.write_tls(bytes).expect("a vector takes all bytes");
        }
    }

    fn decrypt_stream(&self, bytes: &mut Vec<u8>, start: usize) -> Result<(), ChannelError> {
        let arrived = bytes.split_off(start);
        let mut connection = self.connection();
        let mut rest = arrived.as_slice();
        while !rest.is_empty() {
            if !matches!(connection.read_tls(&mut rest), Ok(1..)) {
                return Err(violation("the peer sends too much for TLS, or has closed it"));
            }
            let state = connection.process_new_packets();
            let state = state.map_err(|error| explain(&error, &arrived))?;
            if !connection.is_handshaking() && connection.alpn_protocol() != Some(PROTOCOL) {
                return Err(violation("the peer speaks TLS, but not Ordu; check the address"));
            }
            let end = bytes.len();
            bytes.resize(end + state.plaintext_bytes_to_read(), 0);
            if let Err(error) = connection.reader().read_exact(&mut bytes[end..]) {
                bytes.truncate(end);
                return Err(violation(format!("TLS has failed: {error}")));
            }
        }
        Ok(())
    }

    fn check_name(&self, node: &NodeId) -> Result<(), ChannelError> {
        let connection = self.connection();
        let certificate = connection.peer_certificates().and_then(<[_]>::first);
        if certificate.is_some_and(|certificate| has_name(certificate, node)) {
            return Ok(());
        }
        let node = node.as_str();
        Err(refusal(format!("the certificate of the peer does not contain its name {node:?}")))
    }

    fn proof(&self) -> Proof {
        Proof::Chain(Vec::from(self.connection().peer_certificates().unwrap_or_default()))
    }
}

/// Returns whether `node` is exactly one of the DNS names of `certificate`. The usual rules for
/// wildcards and upper case would let one certificate stand for nodes that it does not name.
pub(crate) fn has_name(certificate: &CertificateDer<'_>, node: &NodeId) -> bool {
    EndEntityCert::try_from(certificate)
        .is_ok_and(|certificate| certificate.valid_dns_names().any(|name| name == node.as_str()))
}

/// Completes a sentence about a certificate that failed its verification with `error`. The text
/// contains no time, so that repeated failures are reported as one problem.
pub(crate) fn defect(error: &Error) -> &'static str {
    use CertificateError as Defect;

    let Error::InvalidCertificate(error) = error else { return "is missing" };
    if matches!(error, Defect::Expired | Defect::ExpiredContext { .. }) {
        "has expired; renew it"
    } else if matches!(error, Defect::NotValidYet | Defect::NotValidYetContext { .. }) {
        "is not valid yet; check the clocks"
    } else if matches!(error, Defect::UnknownIssuer | Defect::BadSignature) {
        "is not signed by a trusted authority; give all nodes the same authorities"
    } else if matches!(error, Defect::InvalidPurpose | Defect::InvalidPurposeContext { .. }) {
        "needs the extended key usages serverAuth and clientAuth"
    } else if *error == LONG_CHAIN {
        "has more than 3 intermediate certificates; shorten its chain"
    } else {
        "is malformed, belongs to an authority, or uses an unsupported algorithm or extension"
    }
}

/// Describes the `error` that the bytes `arrived` have caused.
fn explain(error: &Error, arrived: &[u8]) -> ChannelError {
    if matches!(error, Error::InvalidCertificate(_) | Error::NoCertificatesPresented) {
        refusal(format!("the certificate of the peer {}", defect(error)))
    } else if let Error::AlertReceived(alert) = error
        && CERTIFICATE_ALERTS.contains(alert)
    {
        refusal(format!(
            "the peer has refused the certificate of this node ({alert:?}); check its dates, and \
             the authorities of the peer"
        ))
    } else if *error != Error::InvalidMessage(InvalidMessage::InvalidContentType) {
        violation(format!("TLS has failed: {error}"))
    } else if arrived.starts_with(b"ordu") {
        refusal("the peer has no certificate, but this node has one; give both a certificate")
    } else {
        violation("the peer does not speak Ordu; check the address")
    }
}

fn refusal(reason: impl Into<String>) -> ChannelError {
    ChannelError { kind: RejectionKind::WrongCertificate, reason: reason.into() }
}

fn violation(reason: impl Into<String>) -> ChannelError {
    ChannelError { kind: RejectionKind::Other, reason: reason.into() }
}
