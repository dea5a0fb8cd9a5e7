//! TLS over the streams of any runtime, with rustls.

use core::mem;
use core::pin::Pin;
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::{Context, Poll, ready};
use core::time::Duration;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::{fs, io};

use futures_rustls::TlsConnector;
use futures_rustls::pki_types::pem::{self, PemObject};
use futures_rustls::pki_types::{CertificateDer, InvalidDnsNameError, PrivateKeyDer, ServerName};
use futures_rustls::rustls::client::ResolvesClientCert;
use futures_rustls::rustls::crypto::CryptoProvider;
use futures_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use futures_rustls::rustls::{
    self, AlertDescription, CertificateError, ClientConfig, Error, InconsistentKeys, RootCertStore,
    SignatureScheme,
};
use futures_util::{AsyncRead, AsyncWrite};
use rustls_platform_verifier::BuilderVerifierExt;

use crate::log;
use crate::runtime::{Runtime, Stream, within};
use crate::watched::locked;

/// How long the TLS handshake may take. A server without TLS may never answer it, and the user should learn that before the whole
/// attempt to connect times out.
const PATIENCE: Duration = Duration::from_secs(3);

/// The errors of a write after the server has closed the connection.
const HUNG_UP: [io::ErrorKind; 2] = [io::ErrorKind::BrokenPipe, io::ErrorKind::ConnectionReset];

/// The TLS settings for nodes and sentinels with `rediss://` URLs. They need the feature `tls` or `tls-no-provider`. By default, the
/// client trusts the same certificates as the operating system.
///
/// The feature `tls` turns on the feature `ring` of rustls. If your program also has `aws-lc-rs`, the default of rustls, then rustls
/// can't choose between the two, and your own TLS code may panic. In that case, use the feature `tls-no-provider` instead, and call
/// `rustls::crypto::aws_lc_rs::default_provider().install_default()` at the start of your program. With either feature, quorlock
/// uses the provider that you install.
///
/// ```
/// use quorlock_driver::Tls;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (ca, certificate, key) = (b"", b"", b"");
/// # if false {
/// let tls = Tls::new().ca(ca)?.identity(certificate, key)?;
/// # }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Tls {
    roots: Option<Arc<RootCertStore>>,
    /// If set, it replaces `roots`.
    ca_file: Option<Arc<PemFiles<RootCertStore, 1>>>,
    identity: Option<Arc<dyn ResolvesClientCert>>,
    server_name: Option<ServerName<'static>>,
    /// The configuration for all connections, once it is built. It stays empty with `ca_file`, because each connection then
    /// builds its own.
    config: Arc<OnceLock<Arc<ClientConfig>>>,
}

/// Why settings of [`Tls`] are not valid.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The text has no certificate in PEM format.
    #[error("no certificate in PEM format: {0}")]
    Certificate(pem::Error),
    /// A file can't be read.
    #[error("{} can't be read: {}", .0.display(), .1)]
    File(PathBuf, io::Error),
    /// The text has no private key in PEM format, or the key is encrypted.
    #[error("no private key in PEM format without a passphrase: {0}")]
    Key(pem::Error),
    /// A section of the PEM text does not begin or end on a line of its own. The error of the parser is left out, because it
    /// may quote a whole private key.
    #[error(
        "the BEGIN or END line of a PEM text is broken: does the text still have its line breaks?"
    )]
    Lines,
    /// With the feature `tls-no-provider`, the program has not installed a provider of cryptography.
    #[error(
        "rustls has no provider of cryptography: call `CryptoProvider::install_default` first, or turn on the feature `tls` of quorlock"
    )]
    NoProvider,
    /// The name is neither a DNS name nor an IP address.
    #[error("`{0}` is neither a DNS name nor an IP address")]
    ServerName(String, InvalidDnsNameError),
    /// A PEM text was given in place of a path.
    #[error("give the name of a file, not the PEM text in it")]
    TextForFile,
    /// The certificate and the key do not belong together, or the certificate is not valid.
    #[error("the certificate can't be used: {}", why_unusable(.0))]
    Unusable(Error),
}

/// Why a certificate of the user can't be used. Rustls would call it the certificate of the peer.
fn why_unusable(error: &Error) -> String {
    if let Error::InvalidCertificate(cause) = error {
        format!(
            "check that it is of X.509 version 3, which needs an extension such as subjectAltName, and that it has no \
             unusual extension that is critical ({cause})"
        )
    } else if *error == InconsistentKeys::KeyMismatch.into() {
        "the key belongs to another certificate".to_owned()
    } else if let Error::General(cause) = error {
        format!(
            "use a key of the type P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits ({cause})"
        )
    } else {
        error.to_string()
    }
}

impl Tls {
    /// Trusts the same certificates as the operating system.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Trusts only certificates that are signed by the authorities in `pem`.
    ///
    /// # Errors
    /// `pem` has no valid certificate. Or there is [no provider](TlsError::NoProvider).
    pub fn ca(mut self, pem: &[u8]) -> Result<Self, TlsError> {
        (self.roots, self.ca_file) = (Some(Arc::new(roots(pem)?)), None);
        // builds the configuration again, so that errors show up early
        self.config = Arc::default();
        self.config(provider()?).map_err(TlsError::Unusable)?;
        Ok(self)
    }

    /// Like [`ca`](Self::ca), for authorities that change: the client reads the file again for each new connection, as it does
    /// with [`identity_files`](Self::identity_files).
    ///
    /// # Errors
    /// The file can't be read now, or has no valid certificate.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Result<Self, TlsError> {
        let file = PemFiles::new([path.into()], |[path]| roots(&read(path)?))?;
        self.ca_file = Some(Arc::new(file));
        self.config = Arc::default();
        Ok(self)
    }

    /// The certificate of the client and its key, for servers that ask for one. Both are in PEM format. Certificates of
    /// intermediate authorities follow that of the client.
    ///
    /// # Errors
    /// The certificate or the key is missing, or they do not belong together. Or there is [no provider](TlsError::NoProvider).
    pub fn identity(mut self, certificate: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let identity = SingleCertAndKey::from(certified(certificate, key)?);
        self.identity = Some(Arc::new(identity));
        self.config = Arc::default();
        Ok(self)
    }

    /// Like [`identity`](Self::identity), for certificates that are renewed: the client reads both files again for each new
    /// connection. If they are not valid then, it uses the last ones that were. The client's task waits for the files, so keep
    /// them on a local file system.
    ///
    /// # Errors
    /// A file can't be read now, or [`identity`](Self::identity) would fail.
    pub fn identity_files(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Result<Self, TlsError> {
        let paths = [certificate.into(), key.into()];
        let identity = PemFiles::new(paths, |[own, key]| certified(&read(own)?, &read(key)?))?;
        self.identity = Some(Arc::new(identity));
        self.config = Arc::default();
        Ok(self)
    }

    /// The name that the certificates of the servers must have, instead of the host in the URL.
    ///
    /// # Errors
    /// No certificate can have this name.
    pub fn server_name(mut self, name: &str) -> Result<Self, TlsError> {
        let parsed = ServerName::try_from(name.to_owned());
        let parsed = parsed.map_err(|error| TlsError::ServerName(name.to_owned(), error))?;
        self.server_name = Some(parsed);
        Ok(self)
    }

    fn config(&self, provider: Arc<CryptoProvider>) -> Result<Arc<ClientConfig>, Error> {
        if let Some(config) = self.config.get() {
            return Ok(Arc::clone(config));
        }
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions()?;
        let from_file = self.ca_file.as_ref().map(|file| file.current());
        let builder = match from_file.or_else(|| self.roots.clone()) {
            Some(roots) => builder.with_root_certificates(roots),
            None => builder.with_platform_verifier()?,
        };
        let mut config = match &self.identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::clone(identity)),
            None => builder.with_no_client_auth(),
        };
        // A resumed session would keep a certificate that was renewed since. And some servers end each handshake that tries to
        // resume one, so the client could never connect again.
        config.resumption = rustls::client::Resumption::disabled();
        if self.ca_file.is_some() {
            // the next connection reads the file again
            return Ok(Arc::new(config));
        }
        Ok(Arc::clone(self.config.get_or_init(|| Arc::new(config))))
    }

    /// Starts TLS on a connection to `host`. `advice` tells the user what to do if the port has no TLS.
    ///
    /// # Errors
    /// The certificate of the server is not trusted, or the server does not speak TLS.
    pub(crate) async fn secure(
        &self,
        runtime: &dyn Runtime,
        stream: Box<dyn Stream>,
        host: &str,
        advice: &str,
        on_step: impl Fn(&str),
    ) -> io::Result<Box<dyn Stream>> {
        let no_answer = format!(
            "the server does not answer the TLS handshake: it may be frozen or overloaded, or the network may drop packets. \
             If this port has no TLS, {advice}"
        );
        on_step(&no_answer);
        let name = match &self.server_name {
            Some(name) => name.clone(),
            None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
        };
        let provider = provider().map_err(io::Error::other)?;
        let config = self.config(provider).map_err(io::Error::other);
        let connector = TlsConnector::from(config.map_err(explained)?);
        let allows_probes = stream.allows_probes();
        let connecting = connector.connect(
            name,
            Plain {
                stream,
                in_handshake: true,
            },
        );
        match within(runtime, PATIENCE, connecting).await.flatten() {
            Ok(mut stream) => {
                stream.get_mut().0.in_handshake = false;
                Ok(Box::new(Encrypted::new(stream, allows_probes)))
            }
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                Err(io::Error::other(no_answer))
            }
            Err(error)
                if error.kind() == io::ErrorKind::UnexpectedEof
                    || HUNG_UP.contains(&error.kind()) =>
            {
                Err(io::Error::other(format!(
                    "the server hung up in the TLS handshake: it may have too many clients ({error})"
                )))
            }
            Err(error) if matches!(cause(&error), Some(Error::InvalidMessage(_))) => Err(
                no_connection(&format!("this port does not speak TLS: {advice} ({error})")),
            ),
            Err(error) => Err(explained(error)),
        }
    }
}

/// Two settings are equal if one is a clone of the other.
impl PartialEq for Tls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.config, &other.config) && self.server_name == other.server_name
    }
}

impl Eq for Tls {}

/// Files that may be renewed, and their last valid content.
#[derive(Debug)]
struct PemFiles<T, const N: usize> {
    paths: [PathBuf; N],
    read: ReadFiles<T, N>,
    last: Mutex<Arc<T>>,
    /// A file was a pipe at the start. A later read of any pipe could block forever.
    has_pipe: bool,
    /// The last read has failed, and the log has said so.
    is_damaged: AtomicBool,
}

type ReadFiles<T, const N: usize> = fn(&[PathBuf; N]) -> Result<T, TlsError>;

impl<T, const N: usize> PemFiles<T, N> {
    fn new(paths: [PathBuf; N], read: ReadFiles<T, N>) -> Result<Self, TlsError> {
        let last = Mutex::new(Arc::new(read(&paths)?));
        Ok(Self {
            has_pipe: !paths.iter().all(|path| path.is_file()),
            paths,
            read,
            last,
            is_damaged: AtomicBool::new(false),
        })
    }

    fn current(&self) -> Arc<T> {
        let is_pipe = |path: &PathBuf| path.exists() && !path.is_file();
        if !self.has_pipe && !self.paths.iter().any(is_pipe) {
            let content = (self.read)(&self.paths);
            let was_damaged = self.is_damaged.swap(content.is_err(), Ordering::Relaxed);
            match content {
                Ok(content) => *locked(&self.last) = Arc::new(content),
                Err(_) if was_damaged => {}
                Err(error) => log::guarded(|| {
                    tracing::warn!(%error, files = ?self.paths, "the client keeps its former certificates");
                }),
            }
        }
        Arc::clone(&locked(&self.last))
    }
}

impl ResolvesClientCert for PemFiles<CertifiedKey, 2> {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The cryptography that the program has installed for all of rustls, or else our default.
fn provider() -> Result<Arc<CryptoProvider>, TlsError> {
    let provider = CryptoProvider::get_default().cloned();
    #[cfg(feature = "tls")]
    let provider = provider.or_else(|| Some(Arc::new(default_provider())));
    provider.ok_or(TlsError::NoProvider)
}

/// `ring`, with X25519 as the first group for the key exchange. The client sends a key only for its first group, and that of `ring`
/// is P-384. A server with OpenSSL 3.6 then asks for another key, which costs a round trip.
#[cfg(feature = "tls")]
fn default_provider() -> CryptoProvider {
    #[expect(deprecated, reason = "the recommended provider takes minutes to build")]
    let mut provider = rustls::crypto::ring::default_provider();
    let groups = &mut provider.kx_groups;
    groups.sort_by_key(|it| it.name() != rustls::NamedGroup::X25519);
    provider
}

fn read(path: &PathBuf) -> Result<Vec<u8>, TlsError> {
    fs::read(path).map_err(|error| {
        // The user may have given the key itself as the path, as PEM text or in base64, maybe with quotes or escapes. The error
        // must not show it.
        let text = path.to_string_lossy();
        let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"+/= \t\r\n\\\"'".contains(&it);
        let is_base64 = text.len() >= 64 && path.is_relative() && text.bytes().all(is_allowed);
        if is_base64 || text.contains("-----BEGIN ") {
            return TlsError::TextForFile;
        }
        TlsError::File(path.clone(), error)
    })
}

/// Wraps an error of the PEM parser. An error that quotes the PEM text becomes [`TlsError::Lines`], because the text may be a
/// key.
fn unquoted(error: pem::Error, wrap: fn(pem::Error) -> TlsError) -> TlsError {
    if let pem::Error::IllegalSectionStart { .. } | pem::Error::MissingSectionEnd { .. } = error {
        return TlsError::Lines;
    }
    wrap(error)
}

fn roots(pem: &[u8]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(pem)? {
        roots.add(certificate).map_err(TlsError::Unusable)?;
    }
    Ok(roots)
}

/// Reads a certificate and its key, and checks that they belong together.
fn certified(certificate: &[u8], key: &[u8]) -> Result<CertifiedKey, TlsError> {
    let key = PrivateKeyDer::from_pem_slice(&without_bom(key))
        .map_err(|it| unquoted(it, TlsError::Key))?;
    CertifiedKey::from_der(certificates(certificate)?, key, &*provider()?)
        .map_err(TlsError::Unusable)
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&without_bom(pem)).collect();
    let found = found.map_err(|it| unquoted(it, TlsError::Certificate))?;
    if found.is_empty() {
        return Err(TlsError::Certificate(pem::Error::NoItemsFound));
    }
    Ok(found)
}

/// Removes byte order marks, because the parser would skip the section after each one without an error.
fn without_bom(pem: &[u8]) -> Vec<u8> {
    String::from_utf8_lossy(pem).replace('\u{feff}', "").into()
}

/// Adds to an error how the user can solve it.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "all other errors stay unchanged"
)]
fn explained(error: io::Error) -> io::Error {
    let Some(cause) = cause(&error) else {
        return error;
    };
    let words = match cause {
        Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => {
            "the authority that signed its certificate is unknown: give the certificate of that \
             authority (CA), and let the server send the intermediate certificates"
        }
        Error::General(cause) if cause.starts_with("No CA certificates") => {
            return no_connection(
                "the authorities of this system are missing or can't be read: install ca-certificates, or give the certificate of \
                 the server's authority (CA)",
            );
        }
        // These two causes contain the current time. With them, the log would report each attempt as a new problem.
        Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => {
            return no_connection("its certificate or an intermediate certificate has expired");
        }
        Error::InvalidCertificate(
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
        ) => {
            return no_connection(
                "its certificate is not valid yet: check the clock of this machine",
            );
        }
        Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented, ..
        }) if presented.is_empty() => {
            "its certificate has no subjectAltName: make a new one, because the common name does not count"
        }
        // these two causes list the numbers of all algorithms
        Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => {
            return no_connection(
                "its certificate or its authority uses a signature that quorlock does not support, such as P-521, SHA-1, \
                 or ECDSA with SHA-512",
            );
        }
        Error::InvalidCertificate(CertificateError::Other(_)) => {
            "its certificate can't be used: check that it is of X.509 version 3, without CA:TRUE or unusual \
             critical extensions, and that its extended key usage and its authority's name constraints allow this server"
        }
        Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => {
            "its certificate is for another name: use that name in the URL, and let a cluster or the \
             sentinels announce it. If all servers and sentinels share a name, you can set the shared name as the server name instead. \
             An IP address must be in an entry `IP:`, not `DNS:`"
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "it needs a client certificate: give one with its key"
        }
        Error::AlertReceived(AlertDescription::ProtocolVersion) => {
            "it accepts neither TLS 1.2 nor TLS 1.3: change its tls-protocols"
        }
        Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            "it may need a client certificate. If not, quorlock does not support its ciphers or its key"
        }
        Error::AlertReceived(
            AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::DecryptError
            | AlertDescription::UnknownCA
            | AlertDescription::UnsupportedCertificate,
        ) => "it does not accept the client certificate",
        _ => return error,
    };
    no_connection(&format!("{words} ({cause})"))
}

fn no_connection(words: &str) -> io::Error {
    io::Error::other(format!("no TLS connection to the server: {words}"))
}

/// The error of rustls inside this one, if there is one.
fn cause(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// The stream of a runtime, with the interface that rustls needs.
struct Plain {
    stream: Box<dyn Stream>,
    in_handshake: bool,
}

impl AsyncRead for Plain {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        self.stream.poll_read(cx, buffer)
    }
}

impl AsyncWrite for Plain {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(match ready!(self.stream.poll_write(cx, bytes)) {
            // The server has hung up. The handshake must go on to its next read, which finds the reason or fails too.
            Err(error) if self.in_handshake && HUNG_UP.contains(&error.kind()) => Ok(bytes.len()),
            written => written,
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// An encrypted stream. Bytes count as written only when they have left the buffer of rustls. Otherwise a process could exit
/// with its last release still in that buffer.
struct Encrypted<S> {
    stream: S,
    /// How many bytes rustls has taken and not sent yet. The next write begins with the same bytes.
    buffered: usize,
    allows_probes: bool,
}

impl<S> Encrypted<S> {
    const fn new(stream: S, allows_probes: bool) -> Self {
        Self {
            stream,
            buffered: 0,
            allows_probes,
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for Encrypted<S> {
    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        match ready!(Pin::new(&mut self.stream).poll_read(cx, buffer)) {
            // a server that is killed sends no `close_notify`
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(0)),
            read => Poll::Ready(read.map_err(explained)),
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.buffered == 0 {
            self.buffered = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        Poll::Ready(Ok(mem::take(&mut self.buffered)))
    }

    fn allows_probes(&self) -> bool {
        self.allows_probes
    }
}

#[cfg(test)]
mod tests {
    use core::assert_matches;
    use core::task::Waker;

    use futures_util::io::BufWriter;

    use super::*;

    /// A socket that is full at first, and that has one line to read.
    struct Socket {
        is_full: bool,
        error: Option<io::ErrorKind>,
        sent: Arc<Mutex<Vec<u8>>>,
    }

    impl Stream for Socket {
        fn poll_read(&mut self, _: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
            Poll::Ready(io::Read::read(&mut &b"-ERR"[..], buffer))
        }

        fn poll_write(&mut self, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            if let Some(error) = self.error {
                return Poll::Ready(Err(error.into()));
            }
            if mem::take(&mut self.is_full) {
                return Poll::Pending;
            }
            locked(&self.sent).extend(bytes);
            Poll::Ready(Ok(bytes.len()))
        }
    }

    /// `BufWriter` keeps bytes as rustls does. Also returns what the socket has accepted.
    fn stream(error: Option<io::ErrorKind>) -> (impl Stream, Arc<Mutex<Vec<u8>>>) {
        let sent = Arc::default();
        let socket = Socket {
            is_full: true,
            error,
            sent: Arc::clone(&sent),
        };
        let buffer = BufWriter::new(Plain {
            stream: Box::new(socket),
            in_handshake: false,
        });
        (Encrypted::new(buffer, true), sent)
    }

    #[test]
    fn an_unsupported_signature_is_named_in_words() {
        let cause = CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
            signature_algorithm_id: vec![6, 8, 42],
            public_key_algorithm_id: vec![6, 7, 42],
        };
        let text = explained(io::Error::other(Error::InvalidCertificate(cause))).to_string();
        assert!(text.contains("P-521") && !text.contains("42"), "{text}");
    }

    /// Stores for secrets often replace the line breaks of a key.
    #[test]
    fn errors_do_not_show_a_key_on_one_line() {
        let as_numbers = format!("{:?}", b"secret").replace(['[', ']'], "");
        for (line_break, end) in [(r"\n", r"\n"), (" ", "")] {
            let lines = [
                "-----BEGIN PRIVATE KEY-----",
                "secret",
                "-----END PRIVATE KEY-----",
            ];
            let key = format!("{}{end}\n", lines.join(line_break));
            let key = key.as_bytes();
            for result in [Tls::new().identity(b"", key), Tls::new().ca(key)] {
                let shown = result.map_or_else(|it| format!("{it} {it:?}"), |_| String::new());
                assert!(shown.contains("line breaks"), "{shown}");
                assert!(!shown.contains(&as_numbers) && !shown.contains("secret"));
            }
        }
    }

    /// Kubernetes stores the PEM text in base64. Some other stores keep only the lines between BEGIN and END. An
    /// environment file may keep the quotes, or the escapes of the line breaks.
    #[test]
    fn errors_do_not_show_a_key_in_place_of_a_path() {
        for (start, lines) in [
            ("-----BEGIN PRIVATE KEY-----", 1),
            ("LS0tLS1CRUdJTiBQ", 8),
            ("MC4CAQAwBQYDK2Vw", 6),
            ("\"LS0tLS1CRUdJTiBQ", 8),
            ("'LS0tLS1CRUdJTiBQ", 8),
            (r"MC4CAQAwBQYDK2Vw\n", 6),
        ] {
            let error = read(&format!("{start}{}", "secret/+".repeat(lines)).into());
            assert_matches!(error, Err(TlsError::TextForFile));
        }
    }

    #[test]
    fn bytes_are_written_only_when_the_socket_has_them() {
        let cx = &mut Context::from_waker(Waker::noop());
        let (mut stream, sent) = stream(None);
        assert!(stream.poll_write(cx, b"one").is_pending());
        let written = stream.poll_write(cx, b"one two");
        assert_matches!(written, Poll::Ready(Ok(3)));
        assert_eq!(*locked(&sent), b"one");
    }

    #[test]
    fn the_reason_of_the_server_can_be_read_after_a_failed_write() {
        let cx = &mut Context::from_waker(Waker::noop());
        let (mut stream, _) = stream(Some(io::ErrorKind::BrokenPipe));
        assert_matches!(stream.poll_write(cx, b"one"), Poll::Ready(Err(_)));
        let read = stream.poll_read(cx, &mut [0; 8]);
        assert_matches!(read, Poll::Ready(Ok(4)));
    }
}
