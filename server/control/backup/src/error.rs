//! Why a backup cannot be read or written.

/// An error of a backup or of its store.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The first bytes belong to no known format.
    #[error("it is neither a backup of Holdfast nor a snapshot of etcd")]
    NotABackup,
    /// A later version of Holdfast wrote it.
    #[error("it has format {0}, which needs a later version of Holdfast")]
    LaterFormat(u8),
    /// Its end is missing.
    #[error("it is cut short")]
    CutShort,
    /// Its bytes were changed, or its contents are impossible.
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// A database of etcd does not end with a checksum.
    #[error(
        "it has no checksum: it is cut short, or it was copied from etcd's data directory \
         (then pass --skip-hash-check)"
    )]
    NoChecksum,
    /// It is encrypted, and no key was given.
    #[error("it is encrypted; give its private key with --identity")]
    NeedsKey,
    /// It is encrypted for other keys.
    #[error("it is encrypted for another key than those of --identity")]
    WrongKey,
    /// A key is not one of age.
    #[error("{0}")]
    Key(String),
    /// The location of an archive is wrong or incomplete.
    #[error("{0}")]
    Location(String),
    /// The archive does not have what was asked for.
    #[error("{0}")]
    Missing(String),
    /// More than one history could be meant.
    #[error("{0}")]
    Ambiguous(String),
    /// An object of an archive cannot be used.
    #[error("{name}: {error}")]
    Object {
        /// Its name in the archive.
        name: String,
        /// The cause.
        error: Box<Error>,
    },
    /// A file cannot be read or written.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The store has failed. A later attempt may succeed.
    #[error(transparent)]
    Store(#[from] object_store::Error),
}

impl Error {
    pub(crate) fn damaged(why: impl ToString) -> Self {
        Self::Damaged(why.to_string())
    }

    /// Whether the bytes are wrong. Neither a key nor a later attempt can help then.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Object { error, .. } => error.is_damage(),
            other => matches!(other, Self::NotABackup | Self::CutShort | Self::Damaged(_)),
        }
    }
}
