//! Services for administrators. One type implements them all.

mod actions;
mod activity;
mod addresses;
mod alerts;
mod audit;
mod billing;
mod cluster;
mod diagnosis;
mod file_audit;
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
