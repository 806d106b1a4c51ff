//! A certificate, its key and the trusted CAs, which can be reloaded from their files.
//!
//! A reload replaces all three or none, so a new certificate is not used before its key has been written. Revocation
//! lists are reloaded separately, so a bad list cannot block a renewal, nor a bad certificate a revocation.

mod connections;
mod issuers;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::{Duration, SystemTime},
};

use parking_lot::{Mutex, RwLock};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, UnixTime},
    server::Acceptor,
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};

use self::connections::Connections;
use crate::{
    algorithms::PROVIDER,
    certificate::{Certificate, parse_whole},
    error::{FileError, KEYS, REMEDY, explain_refusal, has_given_up},
    pem,
    protocols::{Protocols, ServerConfigs},
    revocation::Revocations,
    verifier::{Authorities, Purpose, ServerVerifier, Verifies, unsupported_key},
};

/// The ALPN name with which a new node asks a client port for the URL of the peer port. Both sides use their peer
/// certificates. The server sends the URL and closes the connection.
pub const PEER_URL_PROTOCOL: &[u8] = b"holdfast-peer-url";
/// How long the server keeps a refused connection open, so that the client can read the TLS alert.
const ALERT_DELIVERY_MAX: Duration = Duration::from_secs(1);

/// The paths of the PEM files for a certificate, its key and the trusted CAs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// The certificate of this process, followed by its intermediate certificates.
    pub cert: Option<PathBuf>,
    /// The private key of the certificate.
    pub key: Option<PathBuf>,
    /// The CAs to trust. If `None`, a client trusts the system's CAs, and a server requests no client certificate.
    pub ca: Option<PathBuf>,
}

/// The TLS certificate, key and CAs that were last loaded from [`Files`].
pub struct Credentials {
    files: Files,
    loaded: RwLock<Arc<Loaded>>,
    revocations: Option<Arc<Revocations>>,
    protocols: Protocols,
    connections: Mutex<Connections>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

impl Credentials {
    /// Reads and checks the files.
    pub fn load(files: Files) -> Result<Arc<Self>, FileError> {
        Self::load_with_revocations(files, None)
    }

    /// Like [`Self::load`], with a file of revocation lists for the certificates of the CA file. The caller must call
    /// [`Self::reload_revocations`] at intervals.
    pub fn load_with_revocations(
        files: Files,
        lists: Option<PathBuf>,
    ) -> Result<Arc<Self>, FileError> {
        Self::load_with(files, lists, Protocols::default())
    }

    /// Like [`Self::load_with_revocations`], for connections that may use only these protocols.
    pub fn load_with(
        files: Files,
        lists: Option<PathBuf>,
        protocols: Protocols,
    ) -> Result<Arc<Self>, FileError> {
        let revocations = lists.map(|path| Arc::new(Revocations::new(path)));
        let loaded = Loaded::new(Texts::read(&files)?, revocations.clone(), &protocols)?;
        let this = Self {
            files,
            loaded: RwLock::new(Arc::new(loaded)),
            revocations,
            protocols,
            connections: Mutex::default(),
        };
        this.reload_revocations()?;
        Ok(Arc::new(this))
    }

    /// Reads the revocation lists again, and returns whether they have changed. After an error, the previous lists stay
    /// in use.
    pub fn reload_revocations(&self) -> Result<bool, FileError> {
        let lists = self.revocations.as_ref();
        lists.map_or(Ok(false), |it| it.reload(&self.authorities().certificates))
    }

    /// Keeps the revocations over a restart in this file, and adds those that it has. Call it before the first
    /// connection.
    pub fn keep_revocations_in(&self, path: PathBuf) -> Result<(), FileError> {
        let lists = self.revocations.as_ref();
        lists.map_or(Ok(()), |it| {
            it.keep_in(path, &self.authorities().certificates)
        })
    }

    /// Fails if there are revocation lists, and none is of a CA in the CA file.
    pub fn check_revocations_are_of_own_ca(&self) -> Result<(), FileError> {
        let lists = self.revocations.as_ref();
        lists.map_or(Ok(()), |it| it.check_names_trusted_ca())
    }

    /// Describes a revocation list that is missing or has a wrong signature, or why the revocations cannot be saved.
    /// They are still enforced.
    pub fn doubtful_revocations(&self) -> Option<FileError> {
        self.revocations.as_ref()?.doubt()
    }

    /// Returns whether a certificate, or one of its intermediates, is revoked.
    pub fn is_revoked(&self, certificate: &Certificate) -> bool {
        let lists = self.revocations.as_ref();
        lists.is_some_and(|it| it.has(certificate))
    }

    /// Returns the file of the revocation lists, and the earliest date at which one of them should be replaced.
    pub fn next_revocation_update(&self) -> Option<(&Path, SystemTime)> {
        self.revocations.as_ref()?.next_update()
    }

    /// Reads the files again, and returns whether they have changed. After an error, the previous contents stay in use.
    pub fn reload(&self) -> Result<bool, FileError> {
        self.reload_if(|_| Ok(()))
    }

    /// Like [`Self::reload`], but changed files must also pass `check`.
    pub fn reload_if(
        &self,
        check: impl FnOnce(&Self) -> Result<(), FileError>,
    ) -> Result<bool, FileError> {
        let texts = Texts::read(&self.files)?;
        if texts == self.loaded.read().texts {
            return Ok(false);
        }
        let loaded = Loaded::new(texts, self.revocations.clone(), &self.protocols)?;
        let new = Self {
            files: self.files.clone(),
            loaded: RwLock::new(Arc::new(loaded)),
            revocations: self.revocations.clone(),
            protocols: self.protocols.clone(),
            connections: Mutex::default(),
        };
        check(&new)?;
        *self.loaded.write() = new.loaded.into_inner();
        Ok(true)
    }

    /// Returns the paths from which the credentials are loaded.
    pub fn files(&self) -> &Files {
        &self.files
    }

    /// Returns the certificate of this process, if it has one.
    pub fn certificate(&self) -> Option<Certificate> {
        self.loaded.read().chain.first().cloned()
    }

    /// Returns whether a server with this CA file may accept a client's certificate. The CAs of `other` may serve as
    /// intermediates.
    ///
    /// The result is `true` for a revoked certificate, and if the search for a chain stopped at its limit. `false` does
    /// not prove that the certificate was not issued for a client. Use [`Self::excludes_issuers_of`] for that proof.
    pub fn trusts_client(&self, certificate: &Certificate, other: &Self) -> bool {
        let mut chain = certificate.intermediates.to_vec();
        let others = other.authorities();
        chain.extend(others.certificates.iter().map(|ca| ca.der.clone()));
        let cas = self.authorities();
        let verified = cas.verify_chain(&certificate.der, &chain, Purpose::Client, UnixTime::now());
        self.files.ca.is_some() && verified.err().is_none_or(|error| has_given_up(&error))
    }

    /// Returns whether a client with these CAs accepts a server's certificate. Host names are not checked.
    pub fn trusts_server(&self, certificate: &Certificate) -> bool {
        self.check_server(certificate).is_ok()
    }

    /// Checks that these CAs accept a certificate for both client and server authentication, as a node's certificate
    /// requires.
    pub fn check_both_sides(&self, certificate: &Certificate) -> Result<(), String> {
        self.check_client(certificate)?;
        self.check_server(certificate)
    }

    /// Checks that these CAs accept a certificate for client authentication.
    pub fn check_client(&self, certificate: &Certificate) -> Result<(), String> {
        self.check_for(Purpose::Client, certificate)
    }

    /// Checks that these CAs accept a certificate for server authentication. Host names are not checked.
    pub fn check_server(&self, certificate: &Certificate) -> Result<(), String> {
        self.check_for(Purpose::Server, certificate)
    }

    fn check_for(&self, purpose: Purpose, certificate: &Certificate) -> Result<(), String> {
        let (der, chain) = (&certificate.der, &certificate.intermediates);
        let cas = self.authorities();
        let verified = cas.verify_chain(der, chain, purpose, UnixTime::now());
        verified.map_err(|error| explain_refusal(&error))
    }

    /// Fails if the CA file can verify no certificate, because all its keys are of unsupported kinds.
    pub fn check_authorities(&self) -> Result<(), FileError> {
        let cas = self.authorities();
        let problems: Option<Vec<_>> = cas.parsed().map(|ca| unsupported_key(&ca)).collect();
        match self
            .files
            .ca
            .as_ref()
            .zip(problems.and_then(|mut all| all.pop()))
        {
            Some((path, error)) => Err(FileError::new(path, explain_refusal(&error))),
            None => Ok(()),
        }
    }

    /// Fills in [`Certificate::leaf_signers`]. The signers of this process's own certificate are left out.
    pub fn with_signers(&self, mut certificate: Certificate) -> Certificate {
        let cas = self.authorities();
        let own = self.certificate();
        let own = own.map_or_else(Vec::new, |own| leaf_signers(&own, &cas.certificates));
        certificate.leaf_signers = leaf_signers(&certificate, &cas.certificates);
        certificate.leaf_signers.retain(|it| !own.contains(it));
        certificate
    }

    fn authorities(&self) -> Arc<Authorities> {
        self.loaded.read().authorities.clone()
    }

    /// Returns the expiry times of the certificate file and the CA file.
    ///
    /// If the CA file holds several CAs, the time is that of the CA that signed this process's certificate, or else the
    /// latest.
    pub fn expiries(&self) -> Vec<(&Path, SystemTime)> {
        let loaded = self.loaded.read();
        let issuer = loaded.chain.last().map(|last| &last.issuer);
        let cas = loaded.authorities.certificates.iter();
        let ca = cas.max_by_key(|ca| (Some(&ca.subject) == issuer, ca.not_after));
        let own = loaded.chain.iter().map(|link| link.not_after).min();
        let own = self.files.cert.as_deref().zip(own);
        let ca = self.files.ca.as_deref().zip(ca.map(|ca| ca.not_after));
        own.into_iter().chain(ca).collect()
    }

    /// Performs the server's side of a TLS handshake. With a CA file, the client must present a certificate.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        self.accept_beside(None, socket).await
    }

    /// Like [`Self::accept`], but the handshake uses `peers`, the credentials of the peer port, if the client asks for
    /// nothing but [`PEER_URL_PROTOCOL`]. No other protocol can then be chosen.
    pub async fn accept_beside(
        &self,
        peers: Option<&Self>,
        socket: TcpStream,
    ) -> io::Result<TlsStream<TcpStream>> {
        let started = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let asks_for_url = {
            let protocols = started.client_hello().alpn();
            protocols.is_some_and(|all| all.eq([PEER_URL_PROTOCOL]))
        };
        let peers = peers.filter(|_| asks_for_url);
        let config = {
            let curves = started.client_hello().named_groups().unwrap_or_default();
            let loaded = peers.unwrap_or(self).loaded.read();
            loaded.server.as_ref().map(|all| all.for_client(curves))
        };
        let mut config = config.ok_or_else(|| io::Error::other("a server needs a certificate"))?;
        if peers.is_some() {
            Arc::make_mut(&mut config).alpn_protocols = vec![PEER_URL_PROTOCOL.to_vec()];
        }
        let accepted = started.into_stream(config).into_fallible();
        let (error, mut socket) = match accepted.await {
            Ok(stream) => return Ok(stream),
            Err(failure) => failure,
        };
        // Drain the socket first. Closing it with unread bytes would reset it, and the client would lose the TLS alert.
        let mut nowhere = tokio::io::sink();
        let drained = tokio::io::copy(&mut socket, &mut nowhere);
        let _ = tokio::time::timeout(ALERT_DELIVERY_MAX, drained).await;
        Err(error)
    }

    /// Returns the client configuration that requires the server's certificate to be valid for its host name.
    pub(crate) fn to_host(&self) -> Arc<ClientConfig> {
        self.loaded.read().to_host.clone()
    }

    /// Returns the client configuration that does not check the server's names. The caller must check them.
    pub(crate) fn to_any(&self) -> Arc<ClientConfig> {
        self.loaded.read().to_any.clone()
    }

    /// Returns the client configuration that accepts any certificate.
    pub(crate) fn to_unverified(&self) -> Arc<ClientConfig> {
        self.loaded.read().to_unverified.clone()
    }
}

/// Returns the possible signers of a certificate that look like the certificate of a client or a node.
///
/// `openssl req -x509` gives every certificate `CA:TRUE` and no key usage, whether it is meant as a CA or not. Such a
/// certificate counts as a CA only if it is in the CA file and has no host.
fn leaf_signers(certificate: &Certificate, cas: &[Certificate]) -> Vec<CertificateDer<'static>> {
    let is_listed = |it: &Certificate| cas.iter().any(|ca| ca.der == it.der);
    if is_listed(certificate) {
        return Vec::new();
    }
    let (mut signers, mut issuers) = (Vec::new(), vec![certificate.issuer.clone()]);
    for der in certificate.intermediates.iter() {
        let link = Certificate::parse(der).ok();
        if !link
            .as_ref()
            .is_some_and(|it| it.lists_signing_usage || is_listed(it))
        {
            signers.push(der.clone());
        }
        issuers.extend(link.map(|it| it.issuer));
    }
    let listed = cas.iter().filter(|ca| issuers.contains(&ca.subject));
    let listed = listed.filter(|ca| !ca.lists_signing_usage && !ca.hosts.is_empty());
    signers.extend(listed.map(|ca| ca.der.clone()));
    signers
}

#[derive(PartialEq)]
struct Text {
    path: PathBuf,
    pem: String,
}

impl Text {
    fn read(path: &Path) -> Result<Self, FileError> {
        Ok(Self {
            pem: pem::read(path).map_err(|why| FileError::new(path, why))?,
            path: path.to_owned(),
        })
    }

    fn error(&self, why: impl ToString) -> FileError {
        FileError::new(&self.path, why)
    }
}

#[derive(PartialEq)]
struct Texts {
    /// The certificate and the key.
    identity: Option<(Text, Text)>,
    ca: Option<Text>,
}

impl Texts {
    fn read(files: &Files) -> Result<Self, FileError> {
        let identity = match (&files.cert, &files.key) {
            (Some(cert), Some(key)) => Some((Text::read(cert)?, Text::read(key)?)),
            (Some(cert), None) => return Err(FileError::new(cert, "its key is not given")),
            (None, Some(key)) => return Err(FileError::new(key, "its certificate is not given")),
            (None, None) => None,
        };
        let ca = files.ca.as_deref().map(Text::read).transpose()?;
        Ok(Self { identity, ca })
    }
}

struct Loaded {
    texts: Texts,
    chain: Vec<Certificate>,
    authorities: Arc<Authorities>,
    server: Option<ServerConfigs>,
    to_host: Arc<ClientConfig>,
    to_any: Arc<ClientConfig>,
    to_unverified: Arc<ClientConfig>,
}

impl Loaded {
    fn new(
        texts: Texts,
        revocations: Option<Arc<Revocations>>,
        protocols: &Protocols,
    ) -> Result<Self, FileError> {
        let identity = texts.identity.as_ref();
        let identity = identity.map(|(cert, key)| read_identity(cert, key, protocols));
        let (identity, chain) = identity.transpose()?.unzip();
        let authorities = match &texts.ca {
            Some(ca) => read_authorities(ca, revocations)?,
            None => system_authorities(),
        };
        let all = [Verifies::IssuerAndHost, Verifies::Issuer, Verifies::Nothing];
        let [to_host, to_any, to_unverified] = all.map(|verifies| {
            let verifier = ServerVerifier {
                authorities: authorities.clone(),
                verifies,
            };
            protocols.client_config(verifier, identity.clone())
        });
        let of_clients = texts.ca.is_some().then(|| authorities.clone());
        Ok(Self {
            texts,
            chain: chain.unwrap_or_default(),
            authorities,
            server: identity.map(|identity| protocols.server_configs(of_clients, identity)),
            to_host: Arc::new(to_host),
            to_any: Arc::new(to_any),
            to_unverified: Arc::new(to_unverified),
        })
    }
}

type Identity = Arc<SingleCertAndKey>;

fn read_identity(
    cert: &Text,
    key: &Text,
    protocols: &Protocols,
) -> Result<(Identity, Vec<Certificate>), FileError> {
    let chain = pem::certificates(&cert.pem).map_err(|why| cert.error(why))?;
    let facts = chain.iter().map(|link| parse(cert, link));
    let mut facts: Vec<_> = facts.collect::<Result<_, _>>()?;
    if let Some(own) = facts.first_mut() {
        own.intermediates = chain[1..].into();
    }
    let private = pem::key(&key.pem).map_err(|why| key.error(why))?;
    let private = PROVIDER
        .key_provider
        .load_private_key(private)
        .map_err(|_| key.error(format!("the key must be {KEYS}; {REMEDY}")))?;
    // Compare the public keys here, because rustls's own check cannot read a certificate of version 1.
    let public = parse_whole(&chain[0]).map(|first| first.tbs_certificate.subject_pki.raw);
    if public.is_none() || public != private.public_key().as_deref() {
        return Err(key.error(format!(
            "the key does not belong to the first certificate in {}",
            cert.path.display()
        )));
    }
    let kind = private.algorithm();
    if !protocols.fit_key(kind) {
        let why = format!("--cipher-suites has no suite for this {kind:?} key, and TLS 1.3 is off");
        return Err(key.error(why));
    }
    Ok((Arc::new(CertifiedKey::new(chain, private).into()), facts))
}

fn read_authorities(
    ca: &Text,
    revocations: Option<Arc<Revocations>>,
) -> Result<Arc<Authorities>, FileError> {
    let (mut roots, mut facts) = (RootCertStore::empty(), Vec::new());
    for root in pem::certificates(&ca.pem).map_err(|why| ca.error(why))? {
        facts.push(parse(ca, &root)?);
        roots.add(root).map_err(|error| ca.error(error))?;
    }
    Ok(Authorities::new(roots, facts, revocations))
}

fn parse(file: &Text, der: &[u8]) -> Result<Certificate, FileError> {
    Certificate::parse(der)
        .map_err(|error| file.error(format!("a certificate is damaged: {error}")))
}

fn system_authorities() -> Arc<Authorities> {
    static SYSTEM: LazyLock<Arc<Authorities>> = LazyLock::new(|| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        Authorities::new(roots, Vec::new(), None)
    });
    SYSTEM.clone()
}
