//! The kinds of problem that a node can report.

crate::labelled_enum! {
    /// The kind of a [`Reason`](super::Reason), without its details.
    SymptomKind {
        /// [`Reason::Starting`](super::Reason::Starting).
        Starting = "starting",
        /// [`Reason::Stopping`](super::Reason::Stopping).
        Stopping = "stopping",
        /// [`Reason::Excluded`](super::Reason::Excluded).
        Excluded = "excluded",
        /// [`Reason::GroupFailed`](super::Reason::GroupFailed).
        GroupFailed = "group_failed",
        /// [`Reason::NoQuorum`](super::Reason::NoQuorum).
        NoQuorum = "no_quorum",
        /// [`Reason::CatchingUp`](super::Reason::CatchingUp).
        CatchingUp = "catching_up",
        /// [`Reason::DiskStalled`](super::Reason::DiskStalled).
        DiskStalled = "disk_stalled",
        /// [`Reason::LowDiskSpace`](super::Reason::LowDiskSpace).
        LowDiskSpace = "low_disk_space",
        /// [`Reason::PeersLowOnSpace`](super::Reason::PeersLowOnSpace).
        PeersLowOnSpace = "peers_low_on_space",
        /// [`Reason::SnapshotFailed`](super::Reason::SnapshotFailed).
        SnapshotFailed = "snapshot_failed",
        /// [`Reason::ReplicasDiffer`](super::Reason::ReplicasDiffer).
        ReplicasDiffer = "replicas_differ",
        /// [`Reason::OtherCluster`](super::Reason::OtherCluster).
        OtherCluster = "other_cluster",
        /// [`Reason::Restored`](super::Reason::Restored).
        Restored = "restored",
        /// [`Reason::WrongClock`](super::Reason::WrongClock).
        WrongClock = "wrong_clock",
        /// [`Reason::NoRoomForCopy`](super::Reason::NoRoomForCopy).
        NoRoomForCopy = "no_room_for_copy",
        /// [`Reason::Contradicted`](super::Reason::Contradicted).
        Contradicted = "contradicted",
        /// [`Reason::TaskFailed`](super::Reason::TaskFailed).
        TaskFailed = "task_failed",
        /// [`Reason::CannotOpen`](super::Reason::CannotOpen).
        CannotOpen = "cannot_open",
        /// [`Reason::CannotRestart`](super::Reason::CannotRestart).
        CannotRestart = "cannot_restart",
        /// [`Reason::LowResource`](super::Reason::LowResource) for inodes.
        LowInodes = "low_inodes",
        /// [`Reason::LowResource`](super::Reason::LowResource) for memory.
        LowMemory = "low_memory",
        /// [`Reason::LowResource`](super::Reason::LowResource) for file descriptors.
        LowDescriptors = "low_descriptors",
        /// [`Reason::WrongAddress`](super::Reason::WrongAddress).
        WrongAddress = "wrong_address",
    }
}
