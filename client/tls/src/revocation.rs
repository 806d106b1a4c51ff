//! Certificate revocation lists, from one file that can be reloaded.
//!
//! - A certificate is revoked if a list of its issuer has its serial number. A CA without a list has revoked nothing.
//! - An issuer is known by its whole name, as in RFC 5280. So a CA keeps its lists when it gets a new key.
//! - A list stays in force after its date of next update, as in etcd.
//! - A list can only refuse certificates, so it needs no trusted signer. A list that the trusted CA of its name has not
//!   signed is in doubt: it is damaged, or from a former key. It applies only while it is in the file.
//! - No other revocation is taken back, whatever file comes later (`kept.rs`). It rests only while a CA with the same
//!   name and another key has replaced its signer.
//! - A reload ends the open connections of the certificates that it revokes ([`Revocation`]).
//!
//! webpki's own check is not used, because it reads neither lists nor certificates of version 1.

mod connection;
pub(crate) mod kept;

use std::{
    collections::{HashMap, HashSet},
    fmt,
    path::{Path, PathBuf},
    time::SystemTime,
};

use parking_lot::Mutex;
use rustls::{CertificateError, Error, pki_types::CertificateDer};
use tokio::sync::oneshot;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

pub use self::connection::{Revocable, Revocation};
use self::kept::{Kept, Signer, has_name, key_of};
use crate::{
    algorithms,
    certificate::{self, Certificate, parse_whole},
    error::FileError,
    name::Name,
    pem,
};

/// The issuer and serial number that identify a certificate in a revocation list.
struct Id {
    /// The issuer names that a revocation list for this certificate can have.
    issuer: [Name; 2],
    serial: Vec<u8>,
}

fn id(der: &[u8]) -> Option<Id> {
    let parsed = parse_whole(der)?;
    Some(Id {
        issuer: Name::of(parsed.issuer()).in_lists(),
        serial: parsed.serial.to_bytes_be(),
    })
}

/// The parsed revocation lists of one file.
#[derive(Default)]
pub(crate) struct Lists {
    /// The revoked serial numbers, by issuer.
    serials: HashMap<Name, HashSet<Vec<u8>>>,
    /// The earliest `nextUpdate` date among the revocation lists.
    next_update: Option<SystemTime>,
    /// The issuer name of a list whose signature matches no trusted CA of that name.
    in_doubt: Option<String>,
    /// The revocations of the lists that are not in doubt, until they are added to [`State::kept`].
    to_keep: Kept,
    /// Whether any list has the name of a trusted CA.
    names_trusted_ca: bool,
    /// The name of a trusted CA that has revoked certificates, and has no list in the file.
    missing: Option<String>,
}

impl Lists {
    pub(crate) fn parse(bytes: &[u8], cas: &[X509Certificate<'_>]) -> Result<Self, String> {
        let der = pem::revocation_lists(bytes)?;
        let (mut rest, mut lists) = (&der[..], Self::default());
        while !rest.is_empty() {
            let list;
            (rest, list) = CertificateRevocationList::from_der(rest).map_err(|_| {
                "is damaged, or is no revocation list; `holdfastctl cert revoke` and `openssl ca -gencrl` make one"
                    .to_owned()
            })?;
            let revoked = list.iter_revoked_certificates();
            let revoked = Vec::from_iter(revoked.map(|it| it.serial().to_bytes_be()));
            let serials = lists.serials.entry(Name::of(list.issuer()));
            serials.or_default().extend(revoked.iter().cloned());
            match signer(&list, cas) {
                Some(signer) => _ = lists.to_keep.add(&signer, revoked),
                None => lists.in_doubt = Some(list.issuer().to_string()),
            }
            lists.names_trusted_ca |= cas.iter().any(|ca| has_name(ca, list.issuer()));
            let dates = [lists.next_update, list.next_update().map(certificate::time)];
            lists.next_update = dates.into_iter().flatten().min();
        }
        Ok(lists)
    }

    /// Adds the revocations of earlier files.
    fn add_kept(&mut self, kept: &Kept, cas: &[X509Certificate<'_>]) {
        for (signer, serials) in kept.iter().filter(|(it, _)| !it.is_replaced(cas)) {
            let Some(issuer) = signer.issuer() else {
                continue;
            };
            let name = Name::of(&issuer);
            if signer.is_among(cas) && !self.serials.contains_key(&name) {
                self.missing = Some(issuer.to_string());
            }
            let known = self.serials.entry(name).or_default();
            known.extend(serials.iter().cloned());
        }
    }

    fn has(&self, id: &Id) -> bool {
        let mut of_issuer = id.issuer.iter().filter_map(|name| self.serials.get(name));
        of_issuer.any(|serials| serials.contains(&id.serial))
    }
}

/// Returns whether a CA has signed a list, or `None` if the signature's algorithm is not supported.
pub(crate) fn has_signed(
    ca: &X509Certificate<'_>,
    list: &CertificateRevocationList<'_>,
) -> Option<bool> {
    let (signed, signature) = (list.tbs_cert_list.as_ref(), list.signature_value.as_ref());
    algorithms::is_signed(
        &list.signature_algorithm,
        ca.public_key(),
        signed,
        signature,
    )
}

/// Returns the signer of a list, or `None` if the list is in doubt: some of `cas` have the name of its issuer, but its
/// signature matches none of them.
fn signer(list: &CertificateRevocationList<'_>, cas: &[X509Certificate<'_>]) -> Option<Signer> {
    let named = cas.iter().filter(|ca| has_name(ca, list.issuer()));
    let verdicts = Vec::from_iter(named.map(|ca| (ca, has_signed(ca, list))));
    if !verdicts.is_empty() && verdicts.iter().all(|(_, it)| *it == Some(false)) {
        return None;
    }
    let found = verdicts.iter().find(|(_, it)| *it == Some(true));
    Some(Signer {
        name: list.issuer().as_raw().to_vec(),
        key: found.map_or_else(Vec::new, |(ca, _)| key_of(ca).to_vec()),
    })
}

/// The lists that were last loaded from a file.
pub(crate) struct Revocations {
    path: PathBuf,
    state: Mutex<State>,
}

/// The last loaded revocation file, its parsed lists, and the open connections that a reload may have to end.
///
/// - `lists` have the contents of `bytes` and of `kept`. They were checked against `cas`. `bytes` is `None` before the
///   first load.
/// - No certificate in `connections` is in `lists`. A closed connection stays until the next reload.
#[derive(Default)]
struct State {
    bytes: Option<Vec<u8>>,
    cas: Vec<CertificateDer<'static>>,
    lists: Lists,
    kept: Kept,
    /// The file that has `kept` over a restart.
    kept_in: Option<PathBuf>,
    /// Whether `kept` has revocations that its file lacks.
    is_unsaved: bool,
    /// Why the last write of that file has failed.
    save_error: Option<FileError>,
    connections: Vec<(Vec<Id>, oneshot::Sender<()>)>,
}

impl fmt::Debug for Revocations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

impl Revocations {
    /// Creates empty lists. [`Self::reload`] reads the file.
    pub(crate) fn new(path: PathBuf) -> Self {
        let state = Mutex::default();
        Self { path, state }
    }

    /// Adds the revocations that an earlier process has saved in a file, and saves all later ones there.
    pub(crate) fn keep_in(&self, path: PathBuf, cas: &[Certificate]) -> Result<(), FileError> {
        let saved = Kept::read(&path).map_err(|error| FileError::new(&path, error))?;
        let cas = Vec::from_iter(cas.iter().filter_map(|ca| parse_whole(&ca.der)));
        {
            let state = &mut *self.state.lock();
            let of_lists = std::mem::replace(&mut state.kept, saved);
            state.is_unsaved = state.kept.merge(of_lists);
            state.lists.add_kept(&state.kept, &cas);
            state.kept_in = Some(path);
        }
        self.save();
        Ok(())
    }

    /// Reads the file, and returns whether it has changed. After an error, the previous lists stay in use. The caller
    /// runs one reload at a time.
    pub(crate) fn reload(&self, cas: &[Certificate]) -> Result<bool, FileError> {
        let reloaded = self.read(cas);
        self.save();
        reloaded
    }

    /// Writes without the lock, because handshakes need it. The next reload repeats a failed write.
    fn save(&self) {
        let state = self.state.lock();
        let Some(path) = state.kept_in.clone().filter(|_| state.is_unsaved) else {
            return;
        };
        let kept = state.kept.clone();
        drop(state);
        let error = kept.write(&path).err();
        let mut state = self.state.lock();
        state.is_unsaved = error.is_some();
        state.save_error =
            error.map(|it| FileError::new(&path, format!("the revocations cannot be saved: {it}")));
    }

    fn read(&self, cas: &[Certificate]) -> Result<bool, FileError> {
        let failed = |why| FileError::new(&self.path, why);
        let is_open = |(_, revoke): &(_, oneshot::Sender<()>)| !revoke.is_closed();
        self.state.lock().connections.retain(is_open);
        let bytes = pem::read_bytes(&self.path).map_err(failed)?;
        let cas = Vec::from_iter(cas.iter().map(|ca| ca.der.clone()));
        let has_changed = self.state.lock().bytes.as_ref() != Some(&bytes);
        // Check the lists again if the CAs have changed, so that the warnings are the same as after a restart.
        if !has_changed && self.state.lock().cas == cas {
            return Ok(false);
        }
        let parsed = Vec::from_iter(cas.iter().filter_map(|ca| parse_whole(ca)));
        let mut lists = Lists::parse(&bytes, &parsed).map_err(failed)?;
        let mut state = self.state.lock();
        let has_grown = state.kept.merge(std::mem::take(&mut lists.to_keep));
        state.is_unsaved |= has_grown;
        lists.add_kept(&state.kept, &parsed);
        let connections = &mut state.connections;
        let revoked = connections.extract_if(.., |(ids, _)| ids.iter().any(|id| lists.has(id)));
        for (_, revoke) in revoked {
            // Sending fails if the connection has just closed.
            let _ = revoke.send(());
        }
        state.bytes = Some(bytes);
        state.cas = cas;
        state.lists = lists;
        Ok(has_changed)
    }

    /// Describes a list that is in doubt or missing, or why the revocations are not saved.
    pub(crate) fn doubt(&self) -> Option<FileError> {
        let state = self.state.lock();
        let why = if let Some(issuer) = &state.lists.in_doubt {
            format!(
                "the list of {issuer} is damaged, or was not signed by the trusted CA of that name; it stays in force \
                 until you replace it"
            )
        } else if let Some(issuer) = &state.lists.missing {
            format!(
                "the revocation list of {issuer} is missing; its revocations stay in force here, but a new node would \
                 not know them"
            )
        } else {
            return state.save_error.clone();
        };
        Some(FileError::new(&self.path, why))
    }

    /// Fails if no list has the name of a trusted CA, as with the file of another cluster.
    pub(crate) fn check_names_trusted_ca(&self) -> Result<(), FileError> {
        if self.state.lock().lists.names_trusted_ca {
            return Ok(());
        }
        let why = "has no list of a trusted CA; give the right file, or add the issuer of its list to the CA file";
        Err(FileError::new(&self.path, why))
    }

    /// Refuses a certificate that is revoked, or whose serial number cannot be read.
    pub(crate) fn check(&self, der: &[u8]) -> Result<(), Error> {
        let id = id(der).ok_or(CertificateError::BadEncoding)?;
        if self.state.lock().lists.has(&id) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(())
    }

    /// Registers a connection's certificate and intermediates, so that a later revocation ends the connection.
    pub(crate) fn follow<'a>(
        &self,
        chain: impl Iterator<Item = &'a [u8]>,
    ) -> oneshot::Receiver<()> {
        let ids: Vec<_> = chain.filter_map(id).collect();
        let (revoke, revoked) = oneshot::channel();
        let mut state = self.state.lock();
        // The lists may have been reloaded since the handshake, and now revoke this certificate.
        if ids.iter().any(|id| state.lists.has(id)) {
            let _ = revoke.send(());
        } else {
            state.connections.push((ids, revoke));
        }
        revoked
    }

    pub(crate) fn has(&self, certificate: &Certificate) -> bool {
        certificate.chain().any(|link| self.check(link).is_err())
    }

    pub(crate) fn next_update(&self) -> Option<(&Path, SystemTime)> {
        Some((&self.path, self.state.lock().lists.next_update?))
    }
}
