//! Services for administrators. One type implements them all.

mod activity;
mod addresses;
mod alerts;
mod billing;
mod cluster;
mod diagnosis;
mod fsck;
mod jobs;
mod links;
mod nodes;
mod placement;
mod pools;
mod protection;
mod quotas;
mod smb;

super::daemon_service!(AdminService);
