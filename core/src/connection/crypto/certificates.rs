//! The certificate, the key and the authorities of a node, and the settings of TLS.

use alloc::borrow::ToOwned as _;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{DateTime, Decode};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{WebPkiSupportedAlgorithms, ring, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, DistinguishedName,
    Error, PeerIncompatible, RootCertStore, ServerConfig, ServerConnection, SignatureScheme,
};
use webpki::EndEntityCert;

use crate::connection::crypto::error::CredentialsError;
use crate::connection::crypto::tls::{self, TlsChannel};
use crate::types::NodeId;

/// The maximum size of a node's own chain, which leaves room for the rest of the handshake.
const CHAIN_BYTES_MAX: usize = 16 << 10;

/// The maximum number of intermediate certificates. Path building tries every ordering of them, so
/// a long forged chain would block the thread for seconds.
const INTERMEDIATES_MAX: usize = 3;

/// A dialer must name a server. The name is neither sent nor checked.
pub const SERVER_NAME: &str = "node.invalid";

pub struct Certificates {
    pub client: Arc<ClientConfig>,
    pub server: Arc<ServerConfig>,
    pub own: Arc<CertifiedKey>,
    verifier: Arc<Verifier>,
    /// The validity period of this node's certificate, ignoring the rest of its chain.
    dates: Range<DateTime>,
    /// The fingerprints of the authorities.
    authorities: Vec<String>,
}

impl Certificates {
    /// Reads the texts in the PEM format. Does not verify `chain`.
    pub fn parse(chain: &[u8], key: &[u8], authorities: &[u8]) -> Result<Self, CredentialsError> {
        // The errors of the parser can quote the text, so they are dropped.
        let malformed = |what| CredentialsError::Malformed { what };
        #[allow(deprecated, reason = "ring has no post-quantum algorithms, but it builds quickly")]
        let provider = Arc::new(ring::default_provider());
        let chain = parse_all(chain).ok_or(malformed("certificate"))?;
        ParsedCertificate::try_from(&chain[0]).map_err(|_| malformed("certificate"))?;
        let dates = dates(&chain[0]).ok_or(malformed("certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| malformed("private key"))?;
        let key = provider.key_provider.load_private_key(key).ok();
        let own = Arc::new(CertifiedKey::new(chain, key.ok_or(CredentialsError::UnsupportedKey)?));
        own.keys_match().map_err(|_| CredentialsError::OtherKey)?;
        let mut roots = RootCertStore::empty();
        let trusted = parse_all(authorities).ok_or(malformed("authorities"))?;
        let authorities = trusted.iter().map(fingerprint).collect();
        for authority in trusted {
            roots.add(authority).map_err(|_| malformed("authorities"))?;
        }

        let roots = Arc::new(roots);
        let algorithms = provider.signature_verification_algorithms;
        let dialers = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let dialers = dialers.build().expect("there is an authority");
        let verifier = Arc::new(Verifier { roots, algorithms, dialers });
        let resolver = Arc::new(SingleCertAndKey::from(Arc::clone(&own)));

        // A resumed session would skip the check of the certificate. Early data needs resumption.
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(resolver.clone());
        client.alpn_protocols = vec![Vec::from(tls::PROTOCOL)];
        client.resumption = Resumption::disabled();
        client.enable_sni = false;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect("ring supports TLS 1.3")
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(resolver);
        server.alpn_protocols = vec![Vec::from(tls::PROTOCOL)];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let client = Arc::new(client);
        let server = Arc::new(server);
        Ok(Self { client, server, own, verifier, dates, authorities })
    }

    /// Checks that peers with the same authorities accept the certificate of this node.
    pub fn check_own(&self) -> Result<(), CredentialsError> {
        let chain = &self.own.cert;
        if CHAIN_BYTES_MAX < chain.iter().map(|certificate| certificate.len()).sum() {
            let defect = "has a chain of more than 16 KiB; remove unused certificates";
            return Err(CredentialsError::Refused { defect });
        }
        self.verify(chain).map_err(|error| {
            let defect = if error == CertificateError::UnknownIssuer.into() {
                "is not signed by a trusted authority; append its intermediate certificates to it, \
                 or add its authority to the trusted ones"
            } else {
                tls::defect(&error)
            };
            CredentialsError::Refused { defect }
        })
    }

    /// Returns when this node's certificate becomes valid, and when its chain expires.
    pub fn validity(&self) -> Range<DateTime> {
        let chain = &self.own.cert;
        // The chain can outlive one of its certificates, for example a replaced intermediate one.
        let is_valid = |at: &DateTime| {
            let at = UnixTime::since_unix_epoch(at.unix_duration());
            self.verifier.verify_acceptor(&chain[0], &chain[1..], at).is_ok()
        };
        let ends = chain.iter().filter_map(dates).map(|dates| dates.end);
        self.dates.start..ends.filter(is_valid).max().unwrap_or(self.dates.end)
    }

    pub fn describe(&self) -> String {
        let own = fingerprint(&self.own.cert[0]);
        let end = self.validity().end;
        format!("certificate {own}, valid until {end}, authorities {}", self.authorities.join(" "))
    }

    pub fn check_name(&self, node: &NodeId) -> Result<(), CredentialsError> {
        let own = &self.own.cert[0];
        if tls::has_name(own, node) {
            return Ok(());
        }
        let names = EndEntityCert::try_from(own)
            .map(|own| own.valid_dns_names().map(str::to_owned).collect())
            .unwrap_or_default();
        Err(CredentialsError::OtherName { node: node.clone(), names })
    }

    /// Checks that `chain` is valid now, both for a dialer and for an acceptor.
    pub fn verify(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        let (first, rest) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        let now = UnixTime::now();
        self.verifier.verify_client_cert(first, rest, now)?;
        self.verifier.verify_acceptor(first, rest, now)
    }

    pub(crate) fn channel(&self, dialer: bool) -> TlsChannel {
        let connection = if dialer {
            let name = ServerName::try_from(SERVER_NAME).expect("the name is valid");
            ClientConnection::new(Arc::clone(&self.client), name).map(Into::into)
        } else {
            ServerConnection::new(Arc::clone(&self.server)).map(Into::into)
        };
        TlsChannel::new(connection.expect("the settings are valid, and random bytes are available"))
    }
}

/// Returns the certificates in `text`, unless there is none or one is malformed.
fn parse_all(text: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let all: Vec<_> = CertificateDer::pem_slice_iter(text).collect::<Result<_, _>>().ok()?;
    (!all.is_empty()).then_some(all)
}

/// Returns the start of what `openssl x509 -fingerprint -sha256` prints.
fn fingerprint(certificate: &CertificateDer<'_>) -> String {
    let suite = ring::cipher_suite::TLS13_AES_128_GCM_SHA256.tls13().expect("a suite of TLS 1.3");
    let hash = suite.common.hash_provider.hash(certificate);
    hash.as_ref()[..8].iter().map(|byte| format!("{byte:02X}")).collect::<Vec<_>>().join(":")
}

/// Reads the validity of a version 3 certificate: the fifth signed field (RFC 5280, section 4.1).
fn dates(certificate: &CertificateDer<'_>) -> Option<Range<DateTime>> {
    fn field(sequence: AnyRef<'_>, index: usize) -> Option<AnyRef<'_>> {
        sequence.decode_as::<Vec<AnyRef<'_>>>().ok()?.get(index).copied()
    }
    let validity = field(field(AnyRef::from_der(certificate).ok()?, 0)?, 4)?;
    let date = |index| {
        let time = field(validity, index)?;
        let until_2049 = time.decode_as::<UtcTime>().map(DateTime::from);
        until_2049.or_else(|_| time.decode_as::<GeneralizedTime>().map(DateTime::from)).ok()
    };
    Some(date(0)?..date(1)?)
}

fn check_length(intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
    let is_short = intermediates.len() <= INTERMEDIATES_MAX;
    is_short.then_some(()).ok_or(tls::LONG_CHAIN.into())
}

/// Verifies a peer's certificate. The name is checked later, when the peer's greeting arrives.
#[derive(Debug)]
struct Verifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    dialers: Arc<dyn ClientCertVerifier>,
}

impl Verifier {
    fn verify_acceptor(
        &self,
        first: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        check_length(rest)?;
        let first = ParsedCertificate::try_from(first)?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&first, &self.roots, rest, now, algorithms)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        first: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_acceptor(first, rest, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    /// Without hints, the size of the handshake does not depend on the number of authorities.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        first: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        check_length(rest)?;
        self.dialers.verify_client_cert(first, rest, now)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
    };

    use super::*;
    use crate::connection::crypto::credentials::Credentials;

    #[test]
    fn fingerprint_has_the_usual_form() {
        assert_eq!(fingerprint(&b"abc"[..].into()), "BA:78:16:BF:8F:01:CF:EA");
    }

    #[test]
    fn chain_with_an_intermediate_is_explained() {
        let params = |name: &str, is_ca, year| {
            let mut params = CertificateParams::new([name.to_owned()]).unwrap();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = is_ca;
            params.not_after = date_time_ymd(year, 1, 1);
            params
        };
        let ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = || KeyPair::generate().unwrap();
        let root = CertifiedIssuer::self_signed(params("root", ca, 2500), key()).unwrap();
        let unused = CertifiedIssuer::signed_by(params("old", ca, 2200), key(), &root).unwrap();
        let middle = CertifiedIssuer::signed_by(params("middle", ca, 2300), key(), &root).unwrap();
        let key = key();
        let own = params("a", IsCa::NoCa, 2400).signed_by(&key, &middle).unwrap();
        let load = |chain: String| Credentials::tls(chain, key.serialize_pem(), root.pem());

        let of_own = fingerprint(own.der());
        let of_root = fingerprint(root.der());
        let text = load(own.pem() + &unused.pem() + &middle.pem()).unwrap().to_string();
        let end = "2300-01-01T00:00:00Z";
        assert_eq!(text, format!("certificate {of_own}, valid until {end}, authorities {of_root}"));
        for (chain, words) in [(own.pem(), "append"), (middle.pem() + &own.pem(), "node first")] {
            let error = load(chain).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }
}
