//! The backup model: sites, policies, schedules and jobs.

pub(crate) mod credentials;
pub(crate) mod import;
pub(crate) mod job;
pub(crate) mod maintenance;
pub(crate) mod policy;
pub(crate) mod schedule;
pub(crate) mod site;
pub(crate) mod standby;
