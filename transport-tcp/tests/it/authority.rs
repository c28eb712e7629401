//! A certificate authority. The unit tests of this crate, the tests and the benchmark of `ordu`,
//! and the tests of the example `quic` include this file too.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

pub(crate) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(crate) fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("the system has random bytes");
        Self(CertifiedIssuer::self_signed(params, key).expect("the parameters are valid"))
    }

    /// Returns the certificate of the authority, in the PEM format.
    pub(crate) fn pem(&self) -> String {
        self.0.pem()
    }

    /// Returns a certificate for `node` and its private key, in the PEM format.
    pub(crate) fn issue(&self, node: &str) -> [String; 2] {
        self.sign(&CertificateParams::new([node.to_owned()]).expect("the name is valid"))
    }

    /// Like [`Authority::issue`], for any parameters.
    pub(crate) fn sign(&self, params: &CertificateParams) -> [String; 2] {
        let key = KeyPair::generate().expect("the system has random bytes");
        let certificate = params.signed_by(&key, &self.0).expect("the parameters are valid");
        [certificate.pem(), key.serialize_pem()]
    }
}
