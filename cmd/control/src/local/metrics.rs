//! The metrics of the admin thread.

use bifro_core::metric_cells;

metric_cells! {
    /// The cells of the admin thread. Exported names get the prefix `bifro_api_`.
    ApiMetrics {
        requests: Counter, "Requests to the management API.";
        requests_unauthorized: Counter, "Requests without a valid key.";
        requests_too_large: Counter, "Requests refused for the size of their body.";
        requests_refused: Counter, "Requests refused because too many others, or too many bytes of bodies, were waiting.";
        replies_awaited: Gauge, "Requests that wait for the reply to their command.";
        replies_missed: Counter, "Requests whose command had subscribers, but got no reply in time.";
        replies_refused: Counter, "Requests refused because too many others were waiting for replies.";
        connections_displaced: Counter, "Idle or slow connections that were closed to make room for a new one.";
        handshakes_failed: Counter, "TLS handshakes with the admin endpoint that failed or timed out.";
        client_scans: Counter, "Searches for one client that scanned all connections, because the session dict was incomplete.";
        calls_unanswered: Counter, "Calls that another node did not answer.";
        records: Gauge, "Bans, keys and settings of tenants that are kept, deleted ones included.";
        records_refused: Counter, "Changes refused for lack of room for bans, keys, settings, users, rules or queues.";
        files_damaged: Gauge, "Files of keys, users or settings that wait to be refilled. Until then the node is not ready.";
        files_repaired: Counter, "Damaged files that were replaced, apart from the log and the tables.";
        reload_refused: Gauge, "1 if the last reload was refused, or changed TLS files cannot be used. The log names the file.";
        sign_ins_failed: Counter, "Sign-ins through the identity provider that failed, or found too many others waiting.";
        backup_timestamp_seconds: Gauge, "When the last good backup of the cluster began, in seconds since 1970. 0 if none was recorded.";
        clients_rebalanced: Counter, "Connections that this node has closed for a rebalance.";
        users: Gauge, "Users that the management API keeps.";
        accounts_bytes: Gauge, "Memory of users and their rules, deleted ones included.";
        quota_rounds: Counter, "Rounds in which this node has divided the quotas that hold for the whole cluster.";
        password_checks: Gauge, "Passwords that wait to be checked, or are being checked.";
        password_checks_refused: Counter, "Logins refused because auth.hash_queue_max was reached.";
        weak_hashes_replaced: Counter, "Weak password hashes that this node has replaced with Argon2id.";
        weak_hashes_postponed: Counter, "Weak hashes that stay until a later login, because too many wait to be replaced.";
        login_calls: Gauge, "Calls to auth.http that wait or are under way.";
        database_logins: Gauge, "Logins that wait for auth.database.";
        database_failures: Counter, "Logins refused because auth.database failed or its queue was full, since the last reload.";
        records_missed: Counter, "Messages that PostgreSQL lost after their commit, and records that Kafka deleted before a connector read them.";
        rows_skipped: Counter, "Messages that made no row in PostgreSQL: their ids were written before, or a trigger took them.";
        arrays_too_long: Counter, "Dead letters of connectors whose array for `each` has too many elements.";
        arrays_too_large: Counter, "Dead letters of connectors whose records would repeat too many bytes of their message.";
        conditions_too_deep: Counter, "Dead letters of connectors whose condition reads a value with too many levels.";
        conditions_too_costly: Counter, "Dead letters of connectors whose condition reads too many bytes.";
        payloads_too_deep: Counter, "Dead letters of connectors whose binary payload has too many levels.";
        payloads_too_large: Counter, "Dead letters of connectors whose binary payload is too large, packed, unpacked or as JSON.";
        births_refused: Counter, "Births of Sparkplug that a connector's partition had no room for.";
        connectors_crowded: Counter, "Times that a connector's partition tried no further key, because too many keys were failing.";
        batches_stalled: Counter, "HTTP batches that held up their partition twice, and were then divided to find the cause.";
        streams: Gauge, "Open streams of events.";
        streams_refused: Counter, "Streams refused because too many are open.";
        stream_events_dropped: Counter, "Events left out of streams: sampled away, or not read in time.";
        authorization_requests: Counter, "Questions to the webhook for authorization.";
        authorization_failures: Counter, "Of these, the ones without a valid answer in time; the client was disconnected.";
        webhook_events_sent: Counter, "Events that the webhook has accepted.";
        webhook_events_dropped: Counter, "Events dropped because too many waited for the webhook.";
        webhook_failures: Counter, "Requests to a webhook that failed and will be repeated.";
    }
}
