use types::{
    CommitReference, CommitTicket, Generation, Job, JobPhase, JobTotals, NodeId, RepositoryId, Shrinkage, Site, SiteId,
    SiteSettings, SiteState,
};

use crate::invalid::{bytes32, required, uuid};
use crate::{InvalidMessage, v1};

same_fields!(CommitReference: number, name);
same_fields!(
    SiteSettings: endpoint, region, account, allow_http, ca_certificates, proxy, storage_class, checksum,
    upload_concurrency, soft_delete_seconds, bandwidth_limit, bandwidth_timezone
);
message!(
    SiteState: epoch, fence, head, pending as pending_job, kit_exported, kit_outdated;
    unsent: maintenance, pruned, modified, rerouted, arrival
);
message!(CommitTicket: commit, bytes; unsent: expired);
oneof!(JobPhase in phase as job_phase::Phase: Committing, Succeeded, Failed; empty: Packing, Coalescing, Cancelled);
message!(
    JobTotals: lins_nominated, lins_changed, lins_in_set, bytes_plain, bytes_uploaded, objects, units_done, units,
    bytes_by_node, files_unreadable, warnings, expired; unsent: unreadable, expected_end
);
message!(
    Job as BackupJob: id, policy, site, set, definition, epoch, fence, coordinator, takeovers, snapshot, base,
    base_snapshot, shrinkage as accept_shrunk, phase, totals, started, finished, first_snapshot
);

field!((NodeId, u64) as v1::NodeBytes, |(node, bytes)| v1::NodeBytes { node: node.0, bytes }, |_, entry| {
    Ok((NodeId(entry.node), entry.bytes))
});
field!(Shrinkage as bool, |shrinkage| shrinkage == Shrinkage::Accept, |_, accepts| {
    Ok(if accepts { Shrinkage::Accept } else { Shrinkage::Reject })
});

impl From<Site> for v1::Site {
    fn from(site: Site) -> Self {
        Self {
            etag: site.state.modified.to_string(),
            id: site.id.0,
            name: site.name,
            url: site.url,
            organization: site.organization,
            location: site.location,
            settings: Some((*site.settings).into()),
            credentials: site.credentials,
            repository: site.repository.to_string(),
            generation: site.generation.0,
            data_key_public: site.data_key_public.to_vec().into(),
            keys_fingerprint: site.keys_fingerprint.to_vec().into(),
            state: Some(site.state.into()),
        }
    }
}

impl TryFrom<v1::Site> for Site {
    type Error = InvalidMessage;

    fn try_from(site: v1::Site) -> Result<Self, InvalidMessage> {
        Ok(Self {
            id: SiteId(site.id),
            name: site.name,
            url: site.url,
            organization: site.organization,
            location: site.location,
            settings: Box::new(site.settings.unwrap_or_default().into()),
            credentials: site.credentials,
            repository: RepositoryId(uuid("repository", &site.repository)?),
            generation: Generation(site.generation),
            data_key_public: bytes32("data_key_public", &site.data_key_public)?,
            keys_fingerprint: bytes32("keys_fingerprint", &site.keys_fingerprint)?,
            state: SiteState {
                modified: crate::etag_revision(&site.etag, types::Revision::default())?,
                ..SiteState::try_from(required("site.state", site.state)?)?
            },
        })
    }
}
