//! The `Files` service, which reads and writes files by path for callers without a client library. It works through the
//! gateway, the node's own file system client.

use std::sync::Arc;

use bytes::Bytes;
use cluster::ClusterError;
use futures::{StreamExt as _, stream};
use gateway::Access;
use runtime::OnError;
use rustix::io::Errno;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use types::{AttributeChanges, ErrorKind, FileKind, FileOwner, Permissions, Removal};
use vfs::{NewFile, Node, Stat};
use wire::v1::WriteFileRequest;
use wire::v1::files_server::Files;
use wire::{ErrorCode, Failure, InvalidMessage, RpcResult, v1};

use super::admission::admit;
use crate::{FileContext, Provider};

const CHUNK_BYTES: u64 = 1 << 20;
const PAGE_ENTRIES: u32 = 1024;

type Result<T, E = Error> = std::result::Result<T, E>;
type Responses<T> = ReceiverStream<Result<T, Status>>;

/// The handlers of the `Files` gRPC service.
pub struct FilesService(pub Arc<dyn Provider<FileContext>>);

impl FilesService {
    fn split<T>(&self, request: Request<T>) -> Result<(Caller, T), Status> {
        let (metadata, extensions, message) = request.into_parts();
        let request = Request::from_parts(metadata, extensions, ());
        Ok((Caller { context: Arc::clone(self.0.context()?), request }, message))
    }

    async fn access<T>(&self, request: Request<T>) -> Result<(Access, T), Status> {
        let (caller, message) = self.split(request)?;
        Ok((caller.access().await?, message))
    }

    /// Runs a handler in a task, because gateway operations must not be cancelled along with their request.
    fn stream<T, F>(&self, path: String, handler: impl FnOnce(Sink<T>) -> F) -> Result<Responses<T>, Status>
    where
        T: Send + 'static,
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(1);
        let handling = Box::pin(handler(Sink(sender.clone())));
        self.0.context()?.gateway.tasks().spawn("files", OnError::Log, async move {
            let status = match handling.await {
                Ok(()) => return,
                Err(Error::File(error)) => status(&path, error),
                Err(Error::Stream(status)) => status,
            };
            // The send fails if the client has disconnected, and then nobody needs the error.
            let _ = sender.send(Err(status)).await;
        });
        Ok(ReceiverStream::new(receiver))
    }

    async fn unary<T: Send + 'static>(
        &self,
        path: String,
        handler: impl Future<Output = Result<T>> + Send + 'static,
    ) -> RpcResult<T> {
        let mut responses = self.stream(path, |sink| async move { sink.send(handler.await?).await })?;
        responses.next().await.unwrap_or_else(|| Err(Status::internal("the handler failed"))).map(Response::new)
    }
}

#[tonic::async_trait]
impl Files for FilesService {
    type ListStream = Responses<v1::FileEntry>;
    type ReadStream = Responses<v1::ReadFileResponse>;

    async fn stat(&self, request: Request<v1::StatFileRequest>) -> RpcResult<v1::Attributes> {
        let (access, v1::StatFileRequest { path }) = self.access(request).await?;
        self.unary(path.clone(), async move { Ok(access.resolve(path.as_bytes()).await?.attributes.into()) }).await
    }

    async fn list(&self, request: Request<v1::ListFilesRequest>) -> RpcResult<Self::ListStream> {
        let (access, v1::ListFilesRequest { path }) = self.access(request).await?;
        self.stream(path.clone(), |sink| list(access, path, sink)).map(Response::new)
    }

    async fn read(&self, request: Request<v1::ReadFileRequest>) -> RpcResult<Self::ReadStream> {
        let (caller, request) = self.split(request)?;
        self.stream(request.path.clone(), |sink| read(caller, request, sink)).map(Response::new)
    }

    async fn write(&self, request: Request<Streaming<WriteFileRequest>>) -> RpcResult<v1::Attributes> {
        let (caller, mut rest) = self.split(request)?;
        let first = rest.message().await?.ok_or(InvalidMessage::Missing { field: "path" })?;
        self.unary(first.path.clone(), Box::pin(write(caller, first, rest))).await
    }

    async fn make_directory(&self, request: Request<v1::MakeDirectoryRequest>) -> RpcResult<v1::Attributes> {
        let (access, v1::MakeDirectoryRequest { path, mode }) = self.access(request).await?;
        self.unary(path.clone(), async move {
            let (parent, name) = resolve_parent(&access, &path).await?;
            let new = new_file(&access, FileKind::Directory, mode);
            Ok(access.create(parent, name, new).await?.attributes.into())
        })
        .await
    }

    async fn remove(&self, request: Request<v1::RemoveFileRequest>) -> RpcResult<v1::RemoveFileResponse> {
        let (access, v1::RemoveFileRequest { path }) = self.access(request).await?;
        self.unary(path.clone(), async move {
            let (parent, name) = resolve_parent(&access, &path).await?;
            let expect = match access.lookup(parent, name.clone()).await?.attributes.kind {
                FileKind::Directory => Removal::Directory,
                _ => Removal::NotDirectory,
            };
            access.remove(parent, name, expect).await?;
            Ok(v1::RemoveFileResponse {})
        })
        .await
    }
}

async fn list(access: Access, path: String, sink: Sink<v1::FileEntry>) -> Result<()> {
    let directory = access.open_directory(access.resolve(path.as_bytes()).await?.node).await?;
    let may_search = access.permissions(&directory).await?.contains(Permissions::EXECUTE);
    let mut after = None;
    loop {
        let (page, has_more) = access.list(&directory, after.as_ref(), PAGE_ENTRIES).await?;
        for entry in page {
            let name = String::from_utf8_lossy(entry.name.as_bytes()).into_owned();
            sink.send(v1::FileEntry { name, attributes: may_search.then(|| entry.attributes.into()) }).await?;
            after = Some(entry.name);
        }
        if !has_more {
            return Ok(());
        }
    }
}

async fn read(caller: Caller, request: v1::ReadFileRequest, sink: Sink<v1::ReadFileResponse>) -> Result<()> {
    let node = caller.access().await?.resolve(request.path.as_bytes()).await?.node;
    let mut offset = request.offset;
    let end = request.offset.saturating_add(request.length.unwrap_or(u64::MAX));
    loop {
        let (_, data) = caller.access().await?.read(node, offset, (end - offset).min(CHUNK_BYTES) as u32).await?;
        let data = data.concat();
        if data.is_empty() {
            return Ok(());
        }
        offset += data.len() as u64;
        sink.send(v1::ReadFileResponse { data: data.into() }).await?;
    }
}

async fn write(caller: Caller, first: WriteFileRequest, rest: Streaming<WriteFileRequest>) -> Result<v1::Attributes> {
    let access = caller.access().await?;
    let (parent, name) = resolve_parent(&access, &first.path).await?;
    let new = new_file(&access, FileKind::File, first.mode);
    let Stat { node, attributes, .. } = match access.create(parent, name.clone(), new).await {
        Err(vfs::Error(Errno::EXIST)) => access.lookup(parent, name).await?,
        result => result?,
    };
    if first.offset.is_none() && attributes.size > 0 {
        access.set_attributes(node, AttributeChanges { size: Some(0), ..AttributeChanges::default() }).await?;
    }
    let caller = &caller;
    let authorize = |message: Result<WriteFileRequest, Status>| async move {
        let data = message?.data;
        caller.access().await?.writable_file(node).await?;
        Ok::<_, Error>(data)
    };
    let chunks = stream::iter([Ok(first.data)]).chain(rest.then(authorize));
    access.write_all(node, first.offset.unwrap_or(0), chunks.boxed()).await?;
    Ok(access.stat_unchecked(node).await?.attributes.into())
}

async fn resolve_parent(access: &Access, path: &str) -> vfs::Result<(Node, Bytes)> {
    let mut components: Vec<_> = types::path_components(path.as_bytes()).collect();
    let name = components.pop().unwrap_or_default();
    Ok((access.resolve(&components.join(&b'/')).await?.node, Bytes::copy_from_slice(name)))
}

/// Describes a new file or directory that belongs to the caller. If `mode` is `None`, the permissions come from the
/// parent's default ACL, or else from the umask 022.
fn new_file(access: &Access, kind: FileKind, mode: Option<u32>) -> NewFile {
    let caller = access.credentials();
    let widest = if kind == FileKind::Directory { 0o777 } else { 0o666 };
    let new = NewFile::new(kind, mode.unwrap_or(widest) & 0o7777, FileOwner { uid: caller.uid, gid: caller.gid });
    NewFile { umask: if mode.is_some() { 0 } else { 0o022 }, ..new }
}

/// The sender of a request. It can keep a stream open indefinitely, so it is authorized again for every chunk of data,
/// and loses access as soon as it is revoked.
struct Caller {
    context: Arc<FileContext>,
    request: Request<()>,
}

impl Caller {
    async fn access(&self) -> Result<Access, Status> {
        let Self { context, request } = self;
        context.require_formed().await?;
        // Permissions are checked on the local state, so it must be current.
        context.state.read_leased(|_| Ok::<_, ClusterError>(())).await?;
        let admission = admit(context, request).await?;
        let actor = admission.attribution.actor;
        let access = match admission.export.zip(admission.subject) {
            Some((export, subject)) => context.gateway.export_access(&export, subject.credentials, actor).await,
            None => context.gateway.admin_access(actor).await,
        };
        access.map_err(|error| status("/", error))
    }
}

/// The channel on which a handler sends the responses to its request.
struct Sink<T>(mpsc::Sender<Result<T, Status>>);

impl<T> Sink<T> {
    async fn send(&self, response: T) -> Result<()> {
        self.0.send(Ok(response)).await.map_err(|_| Error::Stream(Status::cancelled("the client has gone")))
    }
}

#[derive(derive_more::From)]
enum Error {
    File(vfs::Error),
    Stream(Status),
}

fn status(path: &str, vfs::Error(errno): vfs::Error) -> Status {
    let kind = match errno {
        Errno::NOENT | Errno::STALE => ErrorKind::NotFound,
        Errno::EXIST => ErrorKind::AlreadyExists,
        Errno::ACCESS | Errno::PERM | Errno::ROFS => ErrorKind::Denied,
        Errno::NOTEMPTY | Errno::BUSY => ErrorKind::Conflict,
        Errno::NOSPC => ErrorKind::NoSpace,
        Errno::DQUOT => ErrorKind::OverQuota,
        Errno::AGAIN | Errno::NOTCONN => ErrorKind::Unavailable,
        Errno::IO => ErrorKind::Internal,
        _ => ErrorKind::InvalidRequest,
    };
    let path: String = path.chars().take(1024).collect();
    let failure = Failure::new(kind, ErrorCode::FileError, format!("{path:?}: {errno}"));
    Failure { errno: types::Errno::from_number(errno.raw_os_error()), ..failure }.into()
}
