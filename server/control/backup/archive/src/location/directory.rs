//! A directory as an object store, on threads of its own.
//!
//! A call to a network share can hang forever, and no timeout frees its thread. In the node's shared thread pool, each
//! retry would block one more thread, until none is left for sign-ins and leases.

use std::{
    fmt, fs,
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::PathBuf,
    sync::LazyLock,
};

use async_trait::async_trait;
use futures_util::{
    StreamExt, TryFutureExt, TryStreamExt,
    future::{BoxFuture, poll_fn},
    stream::{self, BoxStream},
};
use object_store::{
    CopyOptions,
    Error::{Generic, PermissionDenied},
    GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result, UploadPart,
    local::LocalFileSystem,
    path::Path,
};
use tokio::runtime::{Builder, Runtime};

use crate::{Error, limits};

/// Returns a runtime that is used only for its blocking threads. It has no threads while it is idle.
pub(crate) fn threads() -> &'static Runtime {
    static THREADS: LazyLock<Runtime> = LazyLock::new(|| {
        let mut builder = Builder::new_current_thread();
        builder.max_blocking_threads(limits::DIRECTORY_THREADS_MAX);
        let built = builder.thread_name("backup-directory").build();
        built.expect("a runtime without I/O and timers needs nothing from the system")
    });
    &THREADS
}

/// Polls an `object_store` call inside the runtime of [`threads`], so that its blocking work runs there.
async fn apart<T>(call: impl Future<Output = T>) -> T {
    let mut call = std::pin::pin!(call);
    poll_fn(|context| {
        let _entered = threads().enter();
        call.as_mut().poll(context)
    })
    .await
}

fn stream_apart<T: 'static>(open: impl FnOnce() -> BoxStream<'static, T>) -> BoxStream<'static, T> {
    let _entered = threads().enter();
    let mut items = open();
    let next = stream::poll_fn(move |context| {
        let _entered = threads().enter();
        items.poll_next_unpin(context)
    });
    next.boxed()
}

#[derive(Debug)]
pub(super) struct Directory {
    store: LocalFileSystem,
    root: PathBuf,
}

impl Directory {
    /// Opens a directory that exists. It blocks.
    pub(super) fn open(root: &std::path::Path) -> Result<Self, Error> {
        // Fail early, because the object store would treat an unreadable directory as empty.
        fs::read_dir(root.join(".")).map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied => name_closed_part(root).unwrap_or(error),
            _ => error,
        })?;
        Ok(Self {
            store: LocalFileSystem::new_with_prefix(root)?.with_fsync(true),
            root: root.to_owned(),
        })
    }

    /// Returns a function for the errors of a call that reads `path`. If a right is missing, it names the owner.
    fn explain<T: 'static>(
        &self,
        path: Option<&Path>,
    ) -> impl Fn(object_store::Error) -> BoxFuture<'static, Result<T>> + use<T> {
        let (root, path) = (self.root.clone(), path.cloned());
        move |error| {
            let (root, path) = (root.clone(), path.clone());
            Box::pin(async move {
                if let Generic { .. } = error {
                    refuse_if_closed(&root, path.as_ref()).await?;
                }
                Err(error)
            })
        }
    }
}

/// Fails if this process lacks the right to read `path` below `root`.
async fn refuse_if_closed(root: &std::path::Path, path: Option<&Path>) -> Result<()> {
    let path = path.map(Path::to_string).unwrap_or_default();
    let file = root.join(&path);
    match threads().spawn_blocking(|| name_closed_part(file)).await? {
        Some(closed) => Err(PermissionDenied {
            path,
            source: closed.into(),
        }),
        None => Ok(()),
    }
}

/// Returns an error that names the part of `path` that this process cannot read, and its owner. It blocks.
fn name_closed_part(path: impl AsRef<std::path::Path>) -> Option<io::Error> {
    // Nothing below a closed directory has metadata. So only the last part that has some can be closed.
    let mut parts = path.as_ref().ancestors();
    let (part, metadata) = parts.find_map(|part| Some((part, fs::metadata(part).ok()?)))?;
    // Only the way through `.` also needs the right to use the names in a directory.
    let opened = if metadata.is_dir() {
        fs::File::open(part.join("."))
    } else {
        fs::File::open(part)
    };
    let kind = opened.err()?.kind();
    let (part, owner) = (part.display(), metadata.uid());
    let text = format!("this user cannot read {part}, whose owner has the id {owner}");
    (kind == ErrorKind::PermissionDenied).then(|| io::Error::new(kind, text))
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

#[async_trait]
impl ObjectStore for Directory {
    async fn put_opts(&self, path: &Path, data: PutPayload, opts: PutOptions) -> Result<PutResult> {
        apart(self.store.put_opts(path, data, opts)).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        // `object_store` creates this file on the thread that polls the call.
        let (store, path) = (self.store.clone(), path.clone());
        let begin = move || {
            threads()
                .handle()
                .block_on(store.put_multipart_opts(&path, opts))
        };
        let upload = threads().spawn_blocking(begin).await??;
        Ok(Box::new(Upload(Some(upload))))
    }

    async fn get_opts(&self, path: &Path, opts: GetOptions) -> Result<GetResult> {
        let found = apart(self.store.get_opts(path, opts));
        found.or_else(self.explain(Some(path))).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        stream_apart(|| self.store.delete_stream(paths))
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        stream_apart(|| self.store.list(prefix))
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        let listing = stream_apart(|| self.store.list_with_offset(prefix, offset));
        listing.or_else(self.explain(prefix)).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        // The library would leave out each entry that it cannot look at.
        refuse_if_closed(&self.root, prefix).await?;
        apart(self.store.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, opts: CopyOptions) -> Result<()> {
        apart(self.store.copy_opts(from, to, opts)).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, opts: RenameOptions) -> Result<()> {
        apart(self.store.rename_opts(from, to, opts)).await
    }
}

/// Wraps a multipart upload. The option is `None` only during the drop.
#[derive(Debug)]
struct Upload(Option<Box<dyn MultipartUpload>>);

impl Upload {
    fn inner(&mut self) -> &mut dyn MultipartUpload {
        self.0.as_deref_mut().expect("only the drop takes it")
    }
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        Box::pin(apart(self.inner().put_part(data)))
    }

    async fn complete(&mut self) -> Result<PutResult> {
        apart(self.inner().complete()).await
    }

    async fn abort(&mut self) -> Result<()> {
        apart(self.inner().abort()).await
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        // An unfinished upload deletes its file.
        let _entered = threads().enter();
        self.0 = None;
    }
}
