//! Metrics of the key-value engine, per shard: written by the shard that owns the spaces.

bifro_core::metric_cells! {
    /// The cells of one shard's spaces.
    KvMetrics {
        kv_writes: Counter, "Keys put or deleted.";
        kv_annihilated: Counter, "Keys deleted before a checkpoint had seen them.";
        kv_cold_reads: Counter, "Reads that had to go to the disk.";
        kv_cold_reads_again: Counter, "Reads repeated because a checkpoint finished meanwhile.";
        kv_corruptions: Counter, "Reads that found a damaged record.";
        kv_checkpoints: Counter, "Checkpoints finished.";
        kv_writes_delayed: Counter, "Turns in which a range has held its changes back, because its checkpoints have fallen behind.";
        kv_checkpoint_failures: Counter, "Checkpoints that failed; each is tried again.";
        kv_checkpoint_keys: Counter, "Keys written by checkpoints.";
        kv_checkpoint_bytes: Counter, "Bytes of write buffers that checkpoints have written.";
        kv_checkpoint_micros: Counter, "Microseconds that checkpoints took to write, with their compactions.";
        kv_appends_dropped: Counter, "Messages with log entries that followers have dropped, because their checkpoints have fallen behind. Leaders send them again.";
        ranges_unconverted: Gauge, "Ranges that may have records of an earlier data format. The node converts them in the background.";
        moved_bytes: Counter, "Bytes sent to replicas that are new or behind, at most `store.move_mib_per_s`.";
        moving_sent_bytes: Gauge, "Of these, the bytes of snapshots that new replicas have not installed yet.";
        replicas_refilling: Gauge, "Replicas that have lost data, and do not vote until their leaders have refilled them.";
        standby_bytes: Gauge, "Bytes of the sessions and subscriptions that replicas keep in memory, ready to lead.";
        engine_bytes: Gauge, "Memory of the storage engines: recent log entries, caches, and changes that are in no table yet.";
        standbys_cold: Gauge, "Replicas that have not read their sessions and subscriptions into memory yet.";
        standby_records_loaded: Counter, "Records that new leaders took from memory instead of the disk.";
    }
}
