//! Produces the chunks of a snapshot for a client, in Holdfast's format or in etcd's.
//!
//! etcd's format needs all keys before its first byte. Until then, empty chunks show the client that work goes on.

use std::{path::PathBuf, sync::Arc};

use bytes::Bytes;
use holdfast_backup::{EtcdBytes, EtcdWriter};
use holdfast_host::disk_space::{DiskSpace, Space};
use holdfast_proto::v1::BackupAccounts;
use tokio::sync::Mutex;

use super::{BackupError, export::Export, paced};

/// The format in which a client gets its snapshot.
pub enum Format {
    /// Holdfast's format.
    Own,
    /// Holdfast's format with the deletes of the last revision, which the client converts to etcd's.
    ToConvert,
    /// etcd's format.
    Etcd(ForEtcd),
}

/// The extra inputs for a snapshot in etcd's format.
pub struct ForEtcd {
    /// The directory for the temporary file in which the keys are sorted.
    pub dir: PathBuf,
    /// The setting `storage.reserve_bytes`.
    pub reserve_bytes: u64,
}

impl ForEtcd {
    /// Fails if disk space is low, long before the node would refuse writes for that reason.
    fn check_space(&self) -> Result<(), BackupError> {
        let space = Space::of(&self.dir).map_err(holdfast_backup::Error::from)?;
        let reserve = DiskSpace::new(self.reserve_bytes).reserve(space.total);
        if space.free < reserve.saturating_mul(2) {
            return Err(BackupError::Interrupted(
                "the node's disk has no space to sort the keys for etcd's format; use `holdfastctl snapshot save`",
            ));
        }
        Ok(())
    }
}

/// The state of a snapshot that is being sent in chunks.
pub(super) enum Chunks {
    Own(Box<Export>),
    Sorting(Box<(Export, EtcdWriter, ForEtcd)>),
    Sorted(Box<EtcdBytes>),
}

impl Chunks {
    pub fn new(
        export: Export,
        accounts: Option<BackupAccounts>,
        format: Format,
    ) -> Result<Self, BackupError> {
        let export = export.for_client(accounts, !matches!(format, Format::Own));
        let Format::Etcd(needs) = format else {
            return Ok(Self::Own(Box::new(export)));
        };
        let writer = EtcdWriter::new(&needs.dir)?;
        Ok(Self::Sorting(Box::new((export, writer, needs))))
    }

    /// Returns the next chunk, and the rest of the snapshot unless this chunk is the last.
    pub async fn next(self, pace: &Arc<Mutex<()>>) -> Result<(Bytes, Option<Self>), BackupError> {
        match self {
            Self::Own(export) => {
                let (chunk, rest) = export.next().await?;
                Ok((chunk, rest.map(|export| Self::Own(Box::new(export)))))
            }
            Self::Sorting(sorting) => {
                let rest = paced(pace, move || Self::sort_more(sorting)).await?;
                Ok((Bytes::new(), Some(rest)))
            }
            Self::Sorted(mut bytes) => {
                let write = move || {
                    let chunk = bytes.next_chunk()?;
                    Ok((chunk, (!bytes.is_done()).then_some(Self::Sorted(bytes))))
                };
                paced(pace, write).await
            }
        }
    }

    fn sort_more(mut sorting: Box<(Export, EtcdWriter, ForEtcd)>) -> Result<Self, BackupError> {
        let (export, writer, needs) = &mut *sorting;
        if export.is_done() {
            let (_, writer, _) = *sorting;
            return Ok(Self::Sorted(Box::new(writer.finish()?)));
        }
        needs.check_space()?;
        writer.add(export.next_part()?)?;
        Ok(Self::Sorting(sorting))
    }
}
