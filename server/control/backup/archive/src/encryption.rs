//! Encryption of backups, in the format of [age](https://age-encryption.org).
//!
//! Writing a backup needs only public keys, so a node cannot read its own archive. Each file or object is one age
//! message. New keys use age's post-quantum type, because a stolen backup can be kept for years. Classic keys from
//! `age-keygen` work too.

#![allow(
    deprecated,
    reason = "age discourages classic keys, but operators have them"
)]

use std::{
    io::{self, Write},
    path::Path,
    sync::Arc,
};

use age::{DecryptError, pq, secrecy::ExposeSecret, stream::StreamWriter, x25519};
use bytes::Bytes;
use futures_util::{
    AsyncReadExt, Stream, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};

use crate::{Error, limits};

/// The start of every encrypted file.
pub(crate) const MAGIC: &[u8] = b"age-encryption.org/";

/// The public keys for which a backup is encrypted. Without any, it is not encrypted.
#[derive(Clone, Default)]
pub struct Recipients {
    // At most one list has keys. age refuses a mix, because a classic key would weaken the post-quantum ones.
    post_quantum: Vec<pq::Recipient>,
    classic: Vec<x25519::Recipient>,
}

/// The private keys for reading backups. An unencrypted backup can be read whether or not there are keys.
#[derive(Clone, Default)]
pub struct Identities(Arc<[Identity]>);

type Identity = Box<dyn age::Identity + Send + Sync>;

/// Encrypts a stream, chunk by chunk. Without recipients, it passes the chunks through unchanged.
pub struct Sealer(Option<(StreamWriter<Output>, std::sync::mpsc::Receiver<Vec<u8>>)>);

/// Sends age's output to a channel, because age owns its writer until the stream ends.
struct Output(std::sync::mpsc::Sender<Vec<u8>>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(bytes.to_vec()).map_err(io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Recipients {
    /// Reads keys of the form `age1pq1…` or `age1…`.
    pub fn parse(keys: &[String]) -> Result<Self, Error> {
        let mut all = Self::default();
        for key in keys.iter().map(|key| key.trim()) {
            if let Ok(key) = key.parse() {
                all.post_quantum.push(key);
            } else if let Ok(key) = key.parse() {
                all.classic.push(key);
            } else {
                // The error does not quote the invalid key, because it may be a private key.
                return Err(Error::Key(
                    "a key to encrypt backups must be a public key of age (age1…); `holdfastctl snapshot keygen` makes one".into(),
                ));
            }
        }
        if !all.post_quantum.is_empty() && !all.classic.is_empty() {
            return Err(Error::Key(
                "the keys to encrypt backups must all be post-quantum (age1pq1…) or all be classic; age does not mix them".into(),
            ));
        }
        Ok(all)
    }

    /// Adds a temporary encryption key and returns its secret, so that this process can verify its own backup.
    pub fn add_own_key(&mut self) -> Identities {
        let own: Identity = if !self.post_quantum.is_empty() {
            let own = pq::Identity::generate();
            self.post_quantum.push(own.to_public());
            Box::new(own)
        } else if !self.classic.is_empty() {
            let own = x25519::Identity::generate();
            self.classic.push(own.to_public());
            Box::new(own)
        } else {
            return Identities::default();
        };
        Identities(Arc::new([own]))
    }

    /// Returns the encryptor for one file or object.
    pub fn sealer(&self) -> Sealer {
        let post_quantum = self
            .post_quantum
            .iter()
            .map(|key| key as &dyn age::Recipient);
        let classic = self.classic.iter().map(|key| key as &dyn age::Recipient);
        let mut recipients = post_quantum.chain(classic).peekable();
        Sealer(recipients.peek().is_some().then(|| {
            let (sender, written) = std::sync::mpsc::channel();
            let encryptor =
                age::Encryptor::with_recipients(recipients).expect("the keys are of one kind");
            (
                encryptor.wrap_output(Output(sender)).expect(IN_MEMORY),
                written,
            )
        }))
    }
}

const IN_MEMORY: &str = "the output is memory";

impl Sealer {
    /// Encrypts the next chunk, and returns the output that is ready. The output may be empty.
    pub fn seal(&mut self, bytes: Bytes) -> Bytes {
        let Some((writer, written)) = &mut self.0 else {
            return bytes;
        };
        writer.write_all(&bytes).expect(IN_MEMORY);
        written.try_iter().collect::<Vec<_>>().concat().into()
    }

    /// Ends the encrypted stream, and returns the remaining output.
    pub fn finish(self) -> Bytes {
        let Some((writer, written)) = self.0 else {
            return Bytes::new();
        };
        writer.finish().expect(IN_MEMORY);
        written.try_iter().collect::<Vec<_>>().concat().into()
    }
}

/// Generates a key pair. Returns the key file's text, in the format of `age-keygen`, and the public key.
pub fn generate_key() -> (String, String) {
    let identity = pq::Identity::generate();
    let public = identity.to_public().to_string();
    let file = format!(
        "# public key: {public}\n{}\n",
        identity.to_string().expose_secret()
    );
    (file, public)
}

impl Identities {
    /// Reads a key file: one private key in each line, and comments after `#`.
    pub fn read(file: &Path) -> Result<Self, Error> {
        let refused =
            |why: &dyn std::fmt::Display| Error::Key(format!("{}: {why}", file.display()));
        let mut bytes = Vec::new();
        let opened =
            std::fs::File::open(file).map(|file| io::Read::take(file, limits::KEY_FILE_BYTES_MAX));
        let read = opened.and_then(|mut file| io::Read::read_to_end(&mut file, &mut bytes));
        read.map_err(|error| refused(&error))?;
        Self::parse(&bytes).ok_or_else(|| {
            refused(&"it must hold private keys of age (AGE-SECRET-KEY-…), one in each line")
        })
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let text = holdfast_text::decode(bytes);
        let lines = text.lossy().lines().map(str::trim);
        let keys = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let parse = |line: &str| -> Option<Identity> {
            match line.parse::<pq::Identity>() {
                Ok(key) => Some(Box::new(key)),
                Err(_) => Some(Box::new(line.parse::<x25519::Identity>().ok()?)),
            }
        };
        let keys: Arc<[_]> = keys.map(parse).collect::<Option<_>>()?;
        (!keys.is_empty()).then_some(Self(keys))
    }

    /// Decrypts a stream, or passes it through if it is not encrypted. The first chunk of an encrypted stream must
    /// contain all of [`MAGIC`].
    pub(crate) fn open(
        &self,
        input: impl Stream<Item = Result<Bytes, Error>> + Send + 'static,
    ) -> BoxStream<'static, Result<Bytes, Error>> {
        let (keys, mut input) = (self.0.clone(), input.boxed());
        let opened = async move {
            let first = input.try_next().await?.unwrap_or_default();
            let is_encrypted = first.starts_with(MAGIC);
            let input = stream::iter([Ok(first)]).chain(input);
            if !is_encrypted {
                return Ok(input.boxed());
            }
            if keys.is_empty() {
                return Err(Error::NeedsKey);
            }
            let reader = input.map_err(io::Error::other).into_async_read();
            let decryptor = age::Decryptor::new_async_buffered(reader).await;
            let keys = keys.iter().map(|key| key.as_ref() as &dyn age::Identity);
            let reader = decryptor
                .and_then(|it| it.decrypt_async(keys))
                .map_err(not_opened)?;
            let pieces = stream::try_unfold(reader, async |mut reader| {
                let mut piece = vec![0; 64 << 10];
                let length = reader.read(&mut piece).await.map_err(not_read)?;
                piece.truncate(length);
                Ok((length > 0).then(|| (piece.into(), reader)))
            });
            Ok(pieces.boxed())
        };
        stream::once(opened).try_flatten().boxed()
    }
}

fn not_opened(error: DecryptError) -> Error {
    match error {
        DecryptError::NoMatchingKeys => Error::WrongKey,
        DecryptError::Io(error) => not_read(error),
        _ => Error::damaged("its encryption header is invalid"),
    }
}

fn not_read(error: io::Error) -> Error {
    match error.downcast::<Error>() {
        Ok(of_input) => of_input,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Error::CutShort,
        Err(_) => Error::damaged("it does not decrypt, so it was changed or cut short"),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn key() -> (Identities, String) {
        let (file, public) = generate_key();
        let as_saved = format!("\u{feff}{file}\n").replace('\n', "\r\n");
        (Identities::parse(as_saved.as_bytes()).unwrap(), public)
    }

    fn sealed(keys: &[String], plain: &[u8]) -> Vec<u8> {
        let mut sealer = Recipients::parse(keys).unwrap().sealer();
        let pieces = plain
            .chunks(1000)
            .flat_map(|piece| sealer.seal(Bytes::copy_from_slice(piece)));
        let mut bytes: Vec<u8> = pieces.collect();
        bytes.extend(sealer.finish());
        bytes
    }

    fn opened(keys: &Identities, bytes: &[u8]) -> Result<Vec<u8>, Error> {
        let pieces: Vec<_> = bytes
            .chunks(777)
            .map(Bytes::copy_from_slice)
            .map(Ok)
            .collect();
        let plain = keys.open(stream::iter(pieces)).try_collect::<Vec<_>>();
        Ok(plain.now_or_never().unwrap()?.concat())
    }

    #[test]
    fn each_recipient_and_nobody_else_reads_a_backup() {
        let ((first, first_public), (second, second_public)) = (key(), key());
        let plain = b"secret ".repeat(20_000);
        let bytes = sealed(&[first_public, second_public], &plain);
        assert!(!bytes.windows(6).any(|window| window == b"secret"));
        assert!(
            opened(&first, &bytes).unwrap() == plain && opened(&second, &bytes).unwrap() == plain
        );
        assert!(matches!(opened(&key().0, &bytes), Err(Error::WrongKey)));
        assert!(matches!(
            opened(&Identities::default(), &bytes),
            Err(Error::NeedsKey)
        ));
        assert!(opened(&first, &bytes[..bytes.len() - 1]).is_err());
        assert!(opened(&first, &sealed(&[], &plain)).unwrap() == plain);
    }

    /// `age-keygen` 1.1.1 wrote this file.
    const CLASSIC: &str = include_str!("../testdata/age-keygen.key");

    fn classic_public() -> String {
        let mut words = CLASSIC.split_whitespace();
        words.find(|it| it.starts_with("age1")).unwrap().to_owned()
    }

    #[test]
    fn a_key_of_age_keygen_works_also_in_a_file_with_other_keys() {
        let (file, public) = generate_key();
        let both = Identities::parse(format!("{file}{CLASSIC}").as_bytes()).unwrap();
        for public in [public, classic_public()] {
            let mut recipients = Recipients::parse(&[public]).unwrap();
            let own = recipients.add_own_key();
            let mut sealer = recipients.sealer();
            let bytes = [sealer.seal("plain".into()), sealer.finish()].concat();
            assert_eq!(opened(&both, &bytes).unwrap(), b"plain");
            assert_eq!(opened(&own, &bytes).unwrap(), b"plain");
            assert!(matches!(opened(&key().0, &bytes), Err(Error::WrongKey)));
        }
    }

    #[test]
    fn mixed_kinds_and_private_keys_are_refused_as_recipients() {
        let refusal = |keys: &[String]| Recipients::parse(keys).err().unwrap().to_string();
        assert!(refusal(&[key().1, classic_public()]).contains("does not mix"));
        let private = CLASSIC.lines().last().unwrap().to_owned();
        assert!(!refusal(&[private]).contains("SECRET"));
    }

    #[test]
    fn fuzz_encrypted_backups_and_key_files() {
        let (file, public) = generate_key();
        let keys = std::panic::AssertUnwindSafe(Identities::parse(file.as_bytes()).unwrap());
        let written = sealed(&[public], b"plain");
        holdfast_testing::fuzz::check("encrypted", [written.clone(), file.into_bytes()], |bytes| {
            if bytes.starts_with(MAGIC) {
                assert_eq!(opened(&keys, bytes).is_ok(), bytes == written);
            } else {
                let _ = Identities::parse(bytes);
            }
        });
    }
}
