//! Builds the responses to metadata reads from a view of the namespace. All functions perform blocking I/O.

use bytes::Bytes;
use cluster::ClusterError;
use namespace::{FileExtents, Need, StoredContent, View};
use prost::Message as _;
use types::{
    Account, Acl, Attributes, FileKind, LEASED_LINKS_MAX, Lin, Name, Quota, Revision, SPARSE_SIZE_MIN, Subject,
};
use wire::v1::describe_result::Result as Described;
use wire::{Failure, v1};

use super::admission::Admission;
use crate::Result;

/// The most extents that a `Describe` result includes for one file. That covers most files; the client lists the rest
/// separately.
const DESCRIBE_EXTENTS_MAX: usize = 256;
/// The size in bytes at which a `Describe` response is full. A limit on the number of inodes would not do, because one
/// inode can have 64 MiB of extended attributes.
const RESPONSE_BYTES: usize = 4 << 20;

/// Resolves `names` from `start` and returns the attributes at each step. Stops early at a non-directory.
pub fn walk(view: &View, admission: &Admission, start: Lin, names: &[Name]) -> Result<Vec<v1::Attributes>> {
    let subject = admission.subject.as_ref();
    admission.authorize_read(view, start, Need::Attributes)?;
    let mut at = view.stat(start)?;
    let mut steps = Vec::with_capacity(names.len() + 1);
    for name in names {
        let Attributes { lin, kind, .. } = at;
        steps.push(at.into());
        if kind != FileKind::Directory {
            return Ok(steps);
        }
        admission.check_leases(view, (lin != start).then_some(lin))?;
        let search = subject.map_or(Ok(()), |subject| view.authorize_entry(subject, lin, Need::Search));
        admission.audit_refusal(lin, search.map_err(ClusterError::from))?;
        at = view.stat(view.lookup(lin, name)?.lin)?;
    }
    admission.check_leases(view, has_other_leased_link(&at).then_some(at.lin))?;
    steps.push(at.into());
    Ok(steps)
}

/// Returns whether an inode has hard links that another client's lease may cover. Checking the leases on the directory
/// in which it was found is then not enough, because that client may have buffered changes through another link.
fn has_other_leased_link(inode: &Attributes) -> bool {
    inode.kind != FileKind::Directory && (2..=LEASED_LINKS_MAX).contains(&inode.nlink)
}

/// Returns the parent directory and name of each hard link to an inode. A caller that is confined to an export, given
/// as `subject`, sees only those in directories that it may list.
pub fn links(view: &View, subject: Option<&Subject>, lin: Lin) -> Result<Vec<(Lin, Name)>> {
    let Some(subject) = subject else { return Ok(view.links(lin)?) };
    view.authorize(subject, lin, Need::Attributes)?;
    let mut visible = Vec::new();
    for (parent, name) in view.links(lin)? {
        match view.authorize(subject, parent, Need::List) {
            Err(namespace::Failure::Rejected(_)) => {}
            listed => listed.map(|()| visible.push((parent, name)))?,
        }
    }
    Ok(visible)
}

/// Returns the tightest quota that applies to a directory in the form of file system statistics, for `df`, or `None` if
/// there is no quota. A quota on a directory above the caller's export is reported as one on the export's root, which
/// hides that directory.
pub fn quota(view: &View, admission: &Admission, directory: Lin) -> Result<Option<v1::StatFsResponse>> {
    admission.authorize(view, directory, Need::Attributes)?;
    let Some(mut quota) = view.tightest_quota(directory)? else { return Ok(None) };
    if let (Some(subject), Account::Directory(lin)) = (&admission.subject, &mut quota.account)
        && !view.is_beneath(*lin, subject.root)?
    {
        *lin = subject.root;
    }
    Ok(Some(quota_stats(&quota)))
}

fn quota_stats(quota: &Quota) -> v1::StatFsResponse {
    v1::StatFsResponse {
        capacity_bytes: quota.limits.bytes.unwrap_or(u64::MAX),
        available_bytes: quota.free_bytes().unwrap_or(u64::MAX),
        used_bytes: quota.used_bytes,
        inodes: quota.used_inodes,
        quota: if let Account::Directory(lin) = quota.account { Some(lin.0) } else { None },
    }
}

/// Describes the requested inodes in order until the response is full. An inode that is missing or denied gets an error
/// of its own, and does not fail the others.
pub fn describe(view: &View, admission: &Admission, request: &v1::DescribeRequest) -> Result<v1::DescribeResponse> {
    let mut results = Vec::new();
    let mut length = 0;
    let mut after = Some(&request.xattrs_after).filter(|name| !name.is_empty());
    for &lin in &request.lins {
        let room = RESPONSE_BYTES.saturating_sub(length);
        let result = match inode(view, admission, Lin(lin), request, after.take(), room) {
            Ok(inode) => Described::Inode(inode),
            Err(ClusterError::Operation(rejected)) => Described::Error(Failure::from(rejected).into()),
            Err(failed) => return Err(failed),
        };
        let is_cut_off = matches!(&result, Described::Inode(inode) if inode.more_xattrs);
        let result = v1::DescribeResult { result: Some(result) };
        length += result.encoded_len();
        results.push(result);
        if is_cut_off || length >= RESPONSE_BYTES {
            break;
        }
    }
    let remaining = u32::try_from(request.lins.len() - results.len()).unwrap_or(u32::MAX);
    Ok(v1::DescribeResponse { results, remaining })
}

/// Describes one inode. Its page of extended attributes follows the name `after`, and ends at a size of `bytes_max`. At least one
/// attribute is returned even if it is larger.
fn inode(
    view: &View,
    admission: &Admission,
    lin: Lin,
    request: &v1::DescribeRequest,
    after: Option<&Bytes>,
    bytes_max: usize,
) -> Result<v1::Inode> {
    let file = view.file(lin)?;
    let has_data = request.with_content && file.attributes.kind == FileKind::File;
    let need = if has_data { Need::Read } else { Need::Attributes };
    admission.audit_refusal(lin, admission.authorize(view, lin, need))?;
    if has_data {
        admission.audit_read(view, lin)?;
    }
    let attributes = if file.attributes.size > SPARSE_SIZE_MIN { view.stat(lin)? } else { file.attributes };
    let mut inode = v1::Inode { attributes: Some(attributes.into()), ..Default::default() };
    if request.with_xattrs {
        let (mut xattrs, more) = match &admission.subject {
            Some(subject) => view.readable_xattrs_after(subject, lin, after, bytes_max)?,
            None => view.xattrs_after(lin, after, bytes_max)?,
        };
        // A mount expands any alias that it sees, because it does not know where an inode is.
        for (_, value) in xattrs.iter_mut().filter(|(name, _)| *name == Acl::ACCESS || *name == Acl::DEFAULT) {
            if let Some(acl) = Acl::decode(value).filter(|acl| acl.alias().is_some()) {
                *value = view.confined_acl(lin, acl)?.encode();
            }
        }
        inode.xattrs = xattrs.into_iter().map(Into::into).collect();
        inode.more_xattrs = more;
        inode.extent_count = view.extent_count(lin)?;
        inode.last_access = view.last_access(lin)?.map(Into::into);
    }
    match file.content {
        StoredContent::Target(target) => inode.target = target,
        StoredContent::Inline(bytes) if request.with_content => inode.content = Some(inline(bytes)),
        StoredContent::Extents if request.with_content => {
            let FileExtents { extents, next, since, .. } = view.list_extents(lin, 0, DESCRIBE_EXTENTS_MAX)?;
            let extents = extents.into_iter().map(Into::into).collect();
            let content = v1::stored_content::Content::Extents(v1::FileExtents { extents });
            let since = since.map_or(0, Revision::get);
            inode.content = Some(v1::StoredContent { content: Some(content), next_offset: next, since });
        }
        StoredContent::Device(device) => inode.device = Some(device.into()),
        StoredContent::Entries | StoredContent::Nothing | StoredContent::Inline(_) | StoredContent::Extents => {}
    }
    Ok(inode)
}

fn inline(bytes: Bytes) -> v1::StoredContent {
    v1::StoredContent { content: Some(v1::stored_content::Content::Inline(bytes)), next_offset: None, since: 0 }
}

/// Returns a page of directory entries.
pub fn directory(
    view: &View,
    admission: &Admission,
    request: &v1::ReadDirectoryRequest,
    after: Option<&Name>,
    limit: usize,
) -> Result<v1::ReadDirectoryResponse> {
    admission.authorize_read(view, Lin(request.lin), Need::List)?;
    // Read one extra entry to learn whether more follow.
    let mut found = view.read_directory(Lin(request.lin), after, limit + 1)?;
    let more = found.len() > limit;
    found.truncate(limit);
    let mut linked_elsewhere = Vec::new();
    let entry = |entry: namespace::DirectoryEntry| {
        let attributes = request.with_attributes.then(|| view.stat(entry.lin)).transpose()?;
        linked_elsewhere.extend(attributes.as_ref().is_some_and(has_other_leased_link).then_some(entry.lin));
        let attributes = attributes.map(Into::into);
        let kind = wire::Numbered::number(entry.kind);
        Ok(v1::DirectoryEntry { name: entry.name.to_bytes(), lin: entry.lin.0, kind, attributes })
    };
    let entries = found.into_iter().map(entry).collect::<Result<_>>()?;
    admission.check_leases(view, linked_elsewhere)?;
    Ok(v1::ReadDirectoryResponse { entries, more })
}

#[cfg(test)]
mod tests;
