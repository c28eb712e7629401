//! Implements libpq's `ssl*` parameters with rustls.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use ordu::store::StoreError;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use tokio_postgres::config::{SslMode, SslNegotiation};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::url::{Parameters, invalid};
use crate::verifier::{Check, Verifier};

type Certificates = Vec<CertificateDer<'static>>;

const MODES: &[(&str, Mode)] = &[
    ("disable", Mode::Disable),
    ("allow", Mode::Allow),
    ("prefer", Mode::Prefer),
    ("require", Mode::Require),
    ("verify-ca", Mode::VerifyCa),
    ("verify-full", Mode::VerifyFull),
];

/// The values of `sslmode`, from the weakest.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

#[derive(Clone)]
enum Roots {
    System,
    /// The file need not exist. A user without a home directory has no default path.
    File(Option<PathBuf>),
    Given(Certificates),
}

#[derive(Clone)]
pub(crate) struct Tls {
    mode: Mode,
    negotiation: SslNegotiation,
    versions: Vec<&'static SupportedProtocolVersion>,
    sends_name: bool,
    roots: Roots,
    /// The client has no certificate unless this file exists.
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
}

impl Tls {
    pub(crate) fn new(parameters: &mut Parameters) -> Result<Self, StoreError> {
        let mut take_path = |name, default| {
            let in_home = || Some(std::env::home_dir()?.join(".postgresql").join(default));
            parameters.take(name).map(PathBuf::from).or_else(in_home)
        };
        let roots = take_path("sslrootcert", "root.crt");
        let certificate = take_path("sslcert", "postgresql.crt");
        let key = take_path("sslkey", "postgresql.key");

        let is_system = roots.as_deref() == Some(Path::new("system"));
        let default = if is_system { Mode::VerifyFull } else { Mode::Prefer };
        let mode = parameters.take_choice("sslmode", MODES)?.unwrap_or(default);
        if is_system && mode != Mode::VerifyFull {
            return Err(invalid("sslmode", "sslrootcert=system needs verify-full"));
        }
        let ways = [("postgres", SslNegotiation::Postgres), ("direct", SslNegotiation::Direct)];
        let negotiation = parameters.take_choice("sslnegotiation", &ways)?;
        if negotiation == Some(SslNegotiation::Direct) && mode < Mode::Require {
            return Err(invalid("sslmode", "sslnegotiation=direct needs at least require"));
        }
        let may_send =
            parameters.take_choice("sslcertmode", &[("disable", false), ("allow", true)])?;
        // No supported server compresses.
        parameters.take("sslcompression");
        Ok(Self {
            mode,
            negotiation: negotiation.unwrap_or(SslNegotiation::Postgres),
            versions: take_versions(parameters)?,
            sends_name: parameters.take("sslsni").is_none_or(|value| value.starts_with('1')),
            roots: if is_system { Roots::System } else { Roots::File(roots) },
            certificate: certificate.filter(|_| may_send != Some(false)),
            key,
        })
    }

    pub(crate) fn trust(&mut self, pem: &[u8]) -> Result<(), StoreError> {
        let advice = "its root certificates are invalid; pass the content of a PEM file";
        self.roots = Roots::Given(parse_certificates(pem).map_err(|_| StoreError::new(advice))?);
        if self.mode < Mode::VerifyCa {
            self.mode = Mode::VerifyFull;
        }
        Ok(())
    }

    /// Returns the TLS mode of the first attempt, and the fallback if the server refuses it.
    pub(crate) fn attempts(&self) -> &'static [SslMode] {
        match self.mode {
            Mode::Disable => &[SslMode::Disable],
            Mode::Allow => &[SslMode::Disable, SslMode::Prefer],
            Mode::Prefer => &[SslMode::Prefer, SslMode::Disable],
            Mode::Require | Mode::VerifyCa | Mode::VerifyFull => &[SslMode::Require],
        }
    }

    pub(crate) fn negotiation(&self) -> SslNegotiation {
        self.negotiation
    }

    /// Reads the files each time, so that a renewed certificate needs no restart.
    pub(crate) fn load(&self) -> Result<MakeRustlsConnect, StoreError> {
        #[allow(deprecated, reason = "ring has no post-quantum algorithms, but it builds quickly")]
        let provider = rustls::crypto::ring::default_provider();
        let verifier =
            Verifier::new(self.load_check()?, provider.signature_verification_algorithms);
        let identity = self.load_identity(&provider)?;
        let builder = ClientConfig::builder_with_provider(provider.into())
            .with_protocol_versions(&self.versions)
            .expect("ring supports both versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(identity)),
            None => builder.with_no_client_auth(),
        };
        config.enable_sni = self.sends_name;
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(MakeRustlsConnect::new(config))
    }

    fn load_check(&self) -> Result<Check, StoreError> {
        static SYSTEM: LazyLock<Certificates> =
            LazyLock::new(|| rustls_native_certs::load_native_certs().certs);
        let roots = match &self.roots {
            Roots::System => SYSTEM.clone(),
            Roots::Given(roots) => roots.clone(),
            Roots::File(Some(path)) if path.exists() => read_certificates("sslrootcert", path)?,
            Roots::File(_) if self.mode < Mode::VerifyCa => return Ok(Check::Nothing),
            Roots::File(_) => {
                return Err(StoreError::new(
                    "its file of root certificates does not exist; set `sslrootcert` in the URL \
                     to a PEM file, or to `system`",
                ));
            }
        };
        let checks_name = self.mode == Mode::VerifyFull;
        Ok(if checks_name { Check::IssuerAndName(roots) } else { Check::Issuer(roots) })
    }

    fn load_identity(
        &self,
        provider: &CryptoProvider,
    ) -> Result<Option<SingleCertAndKey>, StoreError> {
        let Some(path) = self.certificate.as_ref().filter(|path| path.exists()) else {
            return Ok(None);
        };
        let chain = read_certificates("sslcert", path)?;
        let path = self.key.as_ref().ok_or_else(|| invalid("sslkey", "sslcert needs a key"))?;
        let bytes = std::fs::read(path).map_err(|error| unusable("sslkey", path, error))?;
        // The error of the parser can quote a line of the key.
        let key = PrivateKeyDer::from_pem_slice(&bytes).ok();
        let key = key.and_then(|key| provider.key_provider.load_private_key(key).ok());
        let key = key.ok_or_else(|| unusable("sslkey", path, "no supported, unencrypted key"))?;
        // `with_client_auth_cert` would refuse a certificate of version 1, which servers accept.
        Ok(Some(CertifiedKey::new(chain, key).into()))
    }
}

fn take_versions(
    parameters: &mut Parameters,
) -> Result<Vec<&'static SupportedProtocolVersion>, StoreError> {
    let versions = [&TLS12, &TLS13];
    let indexes = [("TLSv1", 0), ("TLSv1.1", 0), ("TLSv1.2", 0), ("TLSv1.3", 1)];
    let first = parameters.take_choice("ssl_min_protocol_version", &indexes)?.unwrap_or(0);
    let last = parameters.take_choice("ssl_max_protocol_version", &indexes[2..])?.unwrap_or(1);
    if last < first {
        return Err(invalid("ssl_max_protocol_version", "raise it to the minimum"));
    }
    Ok(versions[first..=last].to_vec())
}

fn parse_certificates(pem: &[u8]) -> Result<Certificates, pem::Error> {
    let certificates = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>()?;
    if certificates.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(certificates) }
}

fn read_certificates(parameter: &str, path: &Path) -> Result<Certificates, StoreError> {
    let bytes = std::fs::read(path).map_err(|error| unusable(parameter, path, error))?;
    parse_certificates(&bytes).map_err(|_| unusable(parameter, path, "no valid certificate"))
}

fn unusable(parameter: &str, path: &Path, cause: impl Display) -> StoreError {
    let path = path.display();
    StoreError::new(format!("cannot use {path}: {cause}; set `{parameter}` to a readable PEM file"))
}
