//! Nodes and their volumes.

use crate::Client;

impl Client {
    rpcs! {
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
    }
}
