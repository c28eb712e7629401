//! The check of a server's certificate.
//!
//! rustls applies the rules of the web PKI. libpq is more lenient, and also accepts the
//! certificates that PostgreSQL's manual tells operators to create: a server that presents the root
//! certificate itself, and a host name in the common name.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use webpki::RawPublicKeyEntity;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{NameConstraints, SubjectAltName};
use x509_cert::{Certificate, TbsCertificate};

/// Which parts of a certificate to verify, and against which trusted roots.
#[derive(Debug)]
pub(crate) enum Check {
    Nothing,
    Issuer(Vec<CertificateDer<'static>>),
    IssuerAndName(Vec<CertificateDer<'static>>),
}

/// Whichever [`Check`] applies, the server must prove that it has its certificate's private key.
/// Channel binding relies on that.
#[derive(Debug)]
pub(crate) struct Verifier {
    check: Check,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(crate) fn new(check: Check, algorithms: WebPkiSupportedAlgorithms) -> Self {
        Self { check, algorithms }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (Check::Issuer(roots) | Check::IssuerAndName(roots)) = &self.check else {
            return Ok(ServerCertVerified::assertion());
        };
        let fields = parse(certificate)?;
        if roots.contains(certificate) {
            verify_period(&fields, now)?;
        } else {
            let mut anchors = RootCertStore::empty();
            anchors.add_parsable_certificates(roots.iter().cloned());
            verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(certificate)?,
                &anchors,
                intermediates,
                now,
                self.algorithms.all,
            )?;
        }
        // rustls applies an issuer's name constraints only to subject alternative names, so the
        // common name is not accepted if there are any constraints.
        let is_named = has_common_name(&fields, host)
            && !roots.iter().chain(intermediates).any(|issuer| constrains_names(issuer));
        if matches!(self.check, Check::IssuerAndName(_)) && !is_named {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        for algorithm in schemes.flat_map(|(_, algorithms)| *algorithms) {
            if key.verify_signature(*algorithm, message, signed.signature()).is_ok() {
                return Ok(HandshakeSignatureValid::assertion());
            }
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse(certificate: &[u8]) -> Result<TbsCertificate, CertificateError> {
    let parsed = Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed.tbs_certificate().clone())
}

fn constrains_names(issuer: &[u8]) -> bool {
    !parse(issuer).is_ok_and(|fields| matches!(fields.get_extension::<NameConstraints>(), Ok(None)))
}

/// rustls itself reads no key from a certificate of version 1.
fn public_key(certificate: &[u8]) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    let key = parse(certificate)?.subject_public_key_info().to_der();
    key.map(Into::into).map_err(|_| CertificateError::BadEncoding)
}

fn verify_period(fields: &TbsCertificate, now: UnixTime) -> Result<(), CertificateError> {
    if now.as_secs() < fields.validity().not_before.to_unix_duration().as_secs() {
        return Err(CertificateError::NotValidYet);
    }
    if fields.validity().not_after.to_unix_duration().as_secs() < now.as_secs() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}

/// The common name counts only if no alternative name has the type of `host`.
fn has_common_name(fields: &TbsCertificate, host: &ServerName<'_>) -> bool {
    let Ok(alternatives) = fields.get_extension::<SubjectAltName>() else { return false };
    let is_address = matches!(host, ServerName::IpAddress(_));
    let has_its_type = |name: &GeneralName| match is_address {
        true => matches!(name, GeneralName::IpAddress(_)),
        false => matches!(name, GeneralName::DnsName(_)),
    };
    if alternatives.is_some_and(|(_, names)| names.0.iter().any(has_its_type)) {
        return false;
    }
    let mut attributes = fields.subject().iter();
    let Some(name) = attributes.find(|attribute| attribute.oid == COMMON_NAME) else {
        return false;
    };
    let name = name.value.value();
    let host = host.to_str();
    match (name.strip_prefix(b"*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => {
            !is_address && domain.eq_ignore_ascii_case(rest.as_bytes())
        }
        _ => name.eq_ignore_ascii_case(host.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rustls::pki_types::PrivateKeyDer;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::{
        ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection,
        SupportedProtocolVersion,
    };

    use super::*;

    fn shake_hands(version: &'static SupportedProtocolVersion, has_key: bool) -> Result<(), Error> {
        #[allow(deprecated, reason = "the store uses ring")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let own = rcgen::generate_simple_self_signed(["db".into()]).unwrap();
        let key = if has_key { own.signing_key } else { rcgen::KeyPair::generate().unwrap() };
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let key = provider.key_provider.load_private_key(key)?;
        let identity = SingleCertAndKey::from(CertifiedKey::new(vec![own.cert.into()], key));
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[version])?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(identity));
        let verifier = Verifier::new(Check::Nothing, provider.signature_verification_algorithms);
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[version])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        let client = ClientConnection::new(client.into(), "db".try_into().unwrap())?;
        let mut sender = Connection::from(client);
        let mut receiver = Connection::from(ServerConnection::new(server.into())?);
        while sender.wants_write() {
            let mut bytes = Vec::new();
            sender.write_tls(&mut bytes).unwrap();
            receiver.read_tls(&mut bytes.as_slice()).unwrap();
            receiver.process_new_packets()?;
            std::mem::swap(&mut sender, &mut receiver);
        }
        assert!(!sender.is_handshaking());
        Ok(())
    }

    /// PostgreSQL does not start with such a key.
    #[test]
    fn server_without_the_key_of_its_certificate_is_refused() {
        for version in rustls::ALL_VERSIONS {
            assert_eq!(shake_hands(version, true), Ok(()));
            assert_eq!(shake_hands(version, false), Err(CertificateError::BadSignature.into()));
        }
    }
}
