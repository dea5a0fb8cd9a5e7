//! Creates certificates for servers that speak TLS.

use std::fs;
use std::path::PathBuf;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
};
use tempfile::TempDir;

use crate::servers::Options;

/// A certificate authority, and the certificates that it has signed, as PEM files.
#[derive(Debug)]
pub struct Certificates {
    directory: TempDir,
}

/// A mistake in the server's certificate, or in the client's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// It is for an authority, as those of `openssl req -x509` are.
    Authority,
    /// The client's certificate has expired.
    ClientExpired,
    /// It has expired.
    Expired,
    /// It has no subjectAltName.
    NoName,
    /// It is valid only in the future.
    NotYetValid,
    /// It is for another host.
    OtherName,
}

impl Certificates {
    /// An authority, a client and a server at 127.0.0.1.
    #[must_use]
    pub fn new(flaw: Option<Flaw>) -> Self {
        let made = Self {
            directory: TempDir::new().expect("a directory for certificates"),
        };
        let mut authority = CertificateParams::default();
        // OpenSSL considers a certificate self-signed if its subject equals its issuer
        authority
            .distinguished_name
            .push(DnType::CommonName, "authority");
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let authority = CertifiedIssuer::self_signed(authority, key).expect("an authority");
        made.write("ca.pem", &authority.pem());
        let name = if flaw == Some(Flaw::OtherName) {
            "redis.example"
        } else {
            "127.0.0.1"
        };
        for (who, name) in [("server", name), ("client", "client.example")] {
            let mut parameters = CertificateParams::new([name.to_owned()]).expect("a name");
            let subject = &mut parameters.distinguished_name;
            subject.push(DnType::CommonName, who);
            match (who, flaw) {
                ("server", Some(Flaw::Expired)) | ("client", Some(Flaw::ClientExpired)) => {
                    parameters.not_after = date_time_ymd(2020, 1, 1);
                }
                ("server", Some(Flaw::Authority)) => {
                    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
                }
                ("server", Some(Flaw::NotYetValid)) => {
                    parameters.not_before = date_time_ymd(3000, 1, 1);
                }
                ("server", Some(Flaw::NoName)) => parameters.subject_alt_names.clear(),
                _ => {}
            }
            let key = KeyPair::generate().expect("a key");
            let certificate = parameters.signed_by(&key, &authority).expect("a signature");
            made.write(&format!("{who}.pem"), &certificate.pem());
            made.write(&format!("{who}.key"), &key.serialize_pem());
        }
        made
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("writing a certificate");
    }

    /// `ca.pem`, `server.pem`, `server.key`, `client.pem`, `client.key`.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The text of one of these files.
    #[must_use]
    pub fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).expect("reading a certificate")
    }

    /// Options for a server that speaks TLS at `port` and asks clients for a certificate.
    #[must_use]
    pub fn secure(&self, options: Options, port: u16) -> Options {
        let path = |name| self.path(name).display().to_string();
        options
            .with_line(format!("tls-port {port}"))
            .with_line(format!("tls-ca-cert-file {}", path("ca.pem")))
            .with_line(format!("tls-cert-file {}", path("server.pem")))
            .with_line(format!("tls-key-file {}", path("server.key")))
    }
}
