//! Nodes, their volumes, and the pools that these form.

use wire::v1;

use crate::Client;

impl Client {
    rpcs! {
        /// Describes all pools.
        pools() -> v1::ListPoolsResponse = pools.list(ListPoolsRequest), "list the pools";
        /// Starts to drain or remove a node, puts it into maintenance, or returns it to service.
        set_node_mode(SetNodeModeRequest) -> SetNodeModeResponse = nodes.set_mode, "change the node's mode";
        /// Reports what still depends on a node or volume.
        drain_progress(DrainProgressRequest) -> DrainProgress = nodes.progress, "follow the drain";
        /// Adds a volume to a node.
        add_volume(AddVolumeRequest) -> AddVolumeResponse = nodes.add_volume, "add the disk";
        /// Starts to move all replicas off a volume, which is then removed.
        retire_volume(RetireVolumeRequest) -> RetireVolumeResponse = nodes.retire_volume, "retire the disk";
        /// Adds a volume to a node, and starts the job that moves the replicas of another onto it.
        replace_volume(ReplaceVolumeRequest) -> Job = nodes.replace_volume, "replace the disk";
        /// Changes a pool, and describes all pools.
        ///
        /// # Errors
        /// `NotFound` if the pool does not exist; `InvalidRequest` if a value is out of range.
        update_pool(UpdatePoolRequest) -> ListPoolsResponse = pools.update, "change the pool";
        /// Starts a job that scrubs a pool.
        ///
        /// # Errors
        /// `NotFound` if the pool does not exist.
        scrub_pool(ScrubPoolRequest) -> Job = pools.scrub, "start the scrub";
    }
}
