//! Receipts: checksums that are stored beside the objects, so that a node can verify them without a private key.
//!
//! ```text
//!   HISTORY/base-receipts/OBJECT_DIGEST_AGE_CHECKSUM      empty files; the name holds the data
//!   HISTORY/change-receipts/OBJECT_DIGEST_AGE_CHECKSUM
//!   HISTORY/writer, and those of `notes.rs`               notes: one line each, overwritten in place
//!   holdfast-archive                                      tells this archive from others
//! ```
//!
//! - A receipt is written before its object appears. So an object without one comes from an older version.
//! - A repeated upload can leave several receipts for one object.
//! - A restore needs none of these files to read a history. It uses them to notice that objects are missing.

use std::hash::{BuildHasher, RandomState};

use object_store::PutMode;
use std::{collections::BTreeMap, time::Duration};

use futures_util::TryStreamExt;
use object_store::{ObjectStoreExt, PutPayload, path::Path};
use tokio::io::AsyncWriteExt;

use super::{Archive, History, Object, Upload, delete_paths, is_encrypted};
use crate::{Error, format::Hashed, limits};

const BASE_RECEIPTS: &str = "base-receipts";
const CHANGE_RECEIPTS: &str = "change-receipts";
const MARK: &str = "holdfast-archive";

/// The checksum and digest that the writer of an archive object has recorded for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The last revision of the object.
    pub revision: i64,
    /// The [digest](crate::digest) of the keyspace at that revision.
    pub digest: u64,
    /// The age of the history when the object was written. See [`Now::age_ms`](super::Now::age_ms).
    pub age_ms: u64,
    /// The first half of the SHA-256 of the stored bytes.
    checksum: u128,
}

/// The receipts of a history, by the names of their objects.
#[derive(Default)]
pub struct Receipts(BTreeMap<String, Vec<Receipt>>);

fn checksum(stored: &Hashed) -> u128 {
    let hash = stored.hash();
    u128::from_be_bytes(*hash.as_ref().first_chunk().expect("it has 32 bytes"))
}

impl Receipt {
    fn name(&self, object: &str) -> String {
        let (digest, age_ms, checksum) = (self.digest, self.age_ms, self.checksum);
        format!("{object}_{digest:016x}_{age_ms}_{checksum:032x}")
    }

    /// Parses a receipt's file name into the object's name and the receipt. Returns `None` for any other file.
    fn parse(name: &str) -> Option<(&str, Self)> {
        let mut fields = name.split('_');
        let object = fields.next()?;
        let receipt = Self {
            revision: object.split_once('-')?.0.parse().ok()?,
            digest: u64::from_str_radix(fields.next()?, 16).ok()?,
            age_ms: fields.next()?.parse().ok()?,
            checksum: u128::from_str_radix(fields.next()?, 16).ok()?,
        };
        (receipt.name(object) == name).then_some((object, receipt))
    }
}

impl Receipts {
    /// Returns the receipts of one object.
    pub fn of(&self, object: &Object) -> &[Receipt] {
        self.0.get(&object.name()).map_or(&[], Vec::as_slice)
    }

    /// Returns the objects that have a receipt, without their sizes.
    pub(super) fn objects(&self) -> Vec<Object> {
        self.0
            .keys()
            .filter_map(|it| Object::named(it, 0))
            .collect()
    }

    /// Returns all receipts, ordered by revision.
    pub fn all(&self) -> impl Iterator<Item = &Receipt> {
        self.0.values().flatten()
    }
}

impl Archive {
    /// Writes the file that marks the location as an archive, unless it exists. Its text differs for each archive.
    pub async fn mark(&self) -> Result<(), Error> {
        if self.read_mark().await?.is_some() {
            return Ok(());
        }
        let (path, text) = (
            MARK.into(),
            format!("{:016x}", RandomState::new().hash_one(MARK)),
        );
        match self
            .store
            .put_opts(&path, text.clone().into(), PutMode::Create.into())
            .await
        {
            Ok(_) | Err(object_store::Error::AlreadyExists { .. }) => {}
            // Some network shares do not support create-if-missing, so fall back to a plain write.
            Err(_) => _ = self.store.put(&path, text.into()).await?,
        }
        Ok(())
    }

    /// Returns the text of the archive's marker file. Older versions left it empty. An unmounted directory has none.
    pub async fn read_mark(&self) -> Result<Option<String>, Error> {
        match self.store.get(&MARK.into()).await {
            Ok(found) => Ok(Some(format!(
                "{:.16}",
                found.bytes().await?.escape_ascii().to_string()
            ))),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

impl History {
    /// Writes the receipt of an upload, and then makes its object visible. Returns the stored size.
    pub async fn finish(
        &self,
        upload: Upload,
        object: &Object,
        digest: u64,
        age_ms: u64,
    ) -> Result<u64, Error> {
        let Upload(mut writer, sealer, mut stored) = upload;
        let last = sealer.finish();
        stored.add(&last);
        writer.put(last).await?;
        let receipt = Receipt {
            revision: object.through,
            digest,
            age_ms,
            checksum: checksum(&stored),
        };
        let folder = self.receipt_folder(object.is_base());
        let path = folder.join(receipt.name(&object.name()));
        if let Err(error) = self.store.put(&path, PutPayload::new()).await {
            let _ = writer.abort().await;
            return Err(error.into());
        }
        writer.shutdown().await?;
        Ok(stored.bytes)
    }

    fn receipt_folder(&self, of_bases: bool) -> Path {
        let folder = if of_bases {
            BASE_RECEIPTS
        } else {
            CHANGE_RECEIPTS
        };
        self.path.clone().join(folder)
    }

    /// Lists the receipts of the objects that end at `revision` or later.
    pub async fn receipts_from(&self, revision: i64) -> Result<Receipts, Error> {
        let mut receipts = self.list_receipts(true, revision).await?;
        let mut of_changes = self.list_receipts(false, revision).await?;
        receipts.0.append(&mut of_changes.0);
        Ok(receipts)
    }

    pub(super) async fn list_receipts(&self, of_bases: bool, from: i64) -> Result<Receipts, Error> {
        let folder = self.receipt_folder(of_bases);
        let offset = folder.clone().join(format!("{from:020}"));
        let mut listing = self.store.list_with_offset(Some(&folder), &offset);
        let mut receipts = Receipts::default();
        while let Some(meta) = listing.try_next().await? {
            if let Some((object, receipt)) = meta.location.filename().and_then(Receipt::parse) {
                let of_object = receipts.0.entry(object.to_owned()).or_default();
                of_object.push(receipt);
            }
        }
        Ok(receipts)
    }

    /// Deletes the receipts of the objects that end before `revision`.
    pub(super) async fn delete_receipts_before(&self, revision: i64) -> Result<(), Error> {
        for of_bases in [false, true] {
            let (folder, mut paths) = (self.receipt_folder(of_bases), Vec::new());
            for (object, receipts) in self.list_receipts(of_bases, 0).await?.0 {
                let old = receipts.iter().filter(|it| it.revision < revision);
                paths.extend(old.map(|it| folder.clone().join(it.name(&object))));
            }
            delete_paths(&*self.store, paths).await?;
        }
        Ok(())
    }

    /// Reads the stored bytes of an object, at a bounded rate. Returns whether one of its receipts has their checksum.
    pub async fn is_intact(&self, object: &Object, receipts: &Receipts) -> Result<bool, Error> {
        let (path, mut stored) = (self.path_of(object), Hashed::default());
        for start in (0..object.bytes).step_by(limits::READ_BYTES_MAX as usize) {
            let range = start..object.bytes.min(start + limits::READ_BYTES_MAX);
            let bytes = self.store.get_range(&path, range).await?;
            stored.add(&bytes);
            let micros = bytes.len() as u64 * 1_000_000 / limits::VERIFY_BYTES_PER_SECOND_MAX;
            tokio::time::sleep(Duration::from_micros(micros)).await;
        }
        let checksum = checksum(&stored);
        Ok(receipts.of(object).iter().any(|it| it.checksum == checksum))
    }

    /// Returns whether an object is encrypted, judging by its first bytes.
    pub async fn is_encrypted(&self, object: &Object) -> Result<bool, Error> {
        is_encrypted(&self.store, &self.path_of(object), object.bytes).await
    }

    /// Reads a note (a one-line metadata file). Returns an empty string if it is missing or too long.
    pub async fn note(&self, name: &str) -> Result<String, Error> {
        super::read_note(&self.store, &self.path.clone().join(name)).await
    }

    /// Writes or replaces a note (a one-line metadata file).
    pub async fn write_note(&self, name: &str, text: String) -> Result<(), Error> {
        let path = self.path.clone().join(name);
        Ok(self.store.put(&path, text.into()).await.map(drop)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_names_of_receipts() {
        let receipt = Receipt {
            revision: 9,
            digest: u64::MAX,
            age_ms: 7,
            checksum: 1,
        };
        let name = receipt.name("00000000000000000009-900");
        assert_eq!(Receipt::parse(&name).unwrap().1, receipt);
        holdfast_testing::fuzz::check("receipt", [name.into_bytes()], |bytes| {
            let name = String::from_utf8_lossy(bytes);
            if let Some((object, receipt)) = Receipt::parse(&name) {
                assert_eq!(receipt.name(object), name);
            }
        });
    }
}
