//! Declares all settings, in the order of the manual. `config/setting.rs` explains a declaration.

use std::time::Duration;

use serde_json::Value;

use super::setting::{Setting, settings};
use super::values::SettingValue;
use super::{App, Config, FullConfig};

settings! {
    /// The [built-in applications](#built-in-applications) that the node runs
    "apps" => base.apps, listed = list_apps;
    /// The directory for the Raft log, the snapshots and `addresses.json`. Each node needs its own
    /// directory
    "data_dir" => base.data_dir;
    /// How long a node keeps its clients after a
    /// [shutdown](../operations/cluster-management.md#stopping-a-node) begins, so that load
    /// balancers can notice that it is no longer ready
    "drain_delay" => base.drain_delay, bounds = "up to 1 day";
    /// The time limit for a graceful shutdown, counted from the end of `drain_delay`
    "drain_timeout" => base.drain_timeout, bounds = "up to 1 day";
    /// How many connections the node closes per second during a shutdown. By default, it spreads
    /// them evenly over half of `drain_timeout`
    "drain_rate" => base.drain_rate, bounds = "1 to 1000000";
    /// Whether a shutdown waits for [running Rust handlers and your own HTTP
    /// server](../rust/axum.md#shutdown) to finish
    "drain_handlers" => drain_handlers;

    /// The name of the node, as shown in logs. Give each node a different name
    "node.name" => base.node.name, bounds = "1 to 64 printable ASCII characters, no spaces";
    /// The number of threads that serve clients, not counting `raft.threads`
    "node.threads" => base.node.threads,
        bounds = "1 to 1024",
        default = "cores − 1",
        listed = |config| config.base.node.threads().into();
    /// The Linux [scheduling policy](#scheduling) for the node's threads: `inherit` or `batch`
    "node.scheduling" => base.node.scheduling;

    /// The address on which the node accepts clients
    "listen.address" => base.listen.address, port = Some(3001);
    /// How long the node keeps an idle HTTP connection open. Set it higher than the [load
    /// balancer's idle timeout](../operations/load-balancing.md#idle-connections)
    "listen.keep_alive" => base.listen.keep_alive,
        bounds = "up to 1 day";
    /// The addresses or networks of the proxies that must send a [PROXY protocol](#proxy-protocol)
    /// header. `true` requires the header on every connection
    "listen.proxy_protocol" => base.listen.proxy_protocol;
    /// The PEM files for [TLS on the client
    /// port](../operations/security-and-tls.md#tls-for-clients). Without these files, clients
    /// connect with `http` and `ws`
    "listen.tls" => base.listen.tls,
        bounds = "set both or neither";

    /// The address of the admin port, which serves metrics and health checks. Do not expose it to
    /// the internet
    "admin.address" => base.admin.address, bounds = "must differ from `listen.address`", port = Some(4001);
    /// The token that the [admin
    /// port](../operations/security-and-tls.md#who-may-use-the-admin-port) requires for requests
    /// that change something
    "admin.token" => base.admin.token,
        bounds = "16 to 256 printable ASCII characters, no spaces";

    /// The maximum number of new connections that the node accepts per second. See [Rate
    /// limiting](#rate-limiting)
    "limits.connection_rate" => base.limits.connection_rate, bounds = "1 to 1000000";
    /// The maximum number of new connections that the node accepts per second from one IP address
    "limits.address_rate" => base.limits.address_rate, bounds = "1 to 1000000";
    /// The maximum number of events that the node handles per second from one socket
    "limits.event_rate" => base.limits.event_rate, bounds = "1 to 1000000";

    /// The address on which the node accepts connections from other nodes. Do not expose it to the
    /// internet
    "cluster.address" => base.cluster.address,
        bounds = "a loopback address, unless `cluster.secret`, `cluster.tls` or `cluster.allow_plain` is set",
        port = Some(5001),
        default = "a free port on `127.0.0.1`";
    /// The address that other nodes use to reach this node. Required if `cluster.address` is
    /// `0.0.0.0` or `[::]`
    "cluster.advertise" => base.cluster.advertise, default = "`cluster.address`";
    /// The [addresses](#addresses) of the nodes that this node contacts to find the cluster. Use
    /// the same list on every node. The list may include the node itself
    "cluster.seeds" => base.cluster.seeds,
        bounds = "at least one if `cluster.bootstrap_expect` is more than 1";
    /// The number of nodes that are needed to [form a new
    /// cluster](../operations/cluster-management.md#form-a-cluster). Use the same value on every
    /// node
    "cluster.bootstrap_expect" => base.cluster.bootstrap_expect,
        bounds = "1 to 64",
        default = "1, or unset if a seed is a DNS name",
        listed = |config| Some(config.base.cluster.bootstrap_expect).filter(|it| *it > 0).into();
    /// How long a node's lease lasts unless the node renews it with the leader. The cluster
    /// declares a silent node dead after this time plus `cluster.stall_grace`
    "cluster.lease" => base.cluster.lease,
        bounds = "`1s` to `1h`; at least twice `raft.election_timeout_max`";
    /// How long the cluster waits after a node's lease has expired before it declares the node
    /// dead. The delay keeps clients connected during a short stall. Use the same value on every
    /// node
    "cluster.stall_grace" => base.cluster.stall_grace,
        bounds = "`1ms` to `1h`",
        is_valid = |config| (Duration::from_millis(1)..=Duration::from_hours(1)).contains(&config.base.cluster.stall_grace);
    /// A node closes its client connections if it [cannot reach a majority of the
    /// voters](../concepts/delivery-guarantees.md#a-node-is-unhealthy) for this long
    "cluster.isolation_timeout" => base.cluster.isolation_timeout,
        bounds = "`1s` to 1 day, or `never`",
        is_valid = |config| config.base.cluster.isolation_timeout.is_none_or(|it| (1..=86_400).contains(&it.as_secs()));
    /// The cluster [rebalances its clients](../operations/cluster-management.md#rebalancing)
    /// automatically when connections have been spread unevenly over the nodes for this long. Use
    /// the same value on every node
    "cluster.rebalance_after" => base.cluster.rebalance_after,
        bounds = "`1s` to 1 day",
        default = "never",
        is_valid = |config| config.base.cluster.rebalance_after.is_none_or(|it| (1..=86_400).contains(&it.as_secs()));
    /// The highest [feature level](../operations/upgrading.md#feature-levels) that this node allows
    /// the cluster to use
    "cluster.max_feature_level" => base.cluster.max_feature_level,
        bounds = "at least 11",
        default = "the newest level";
    /// The shared secret that [encrypts the traffic between
    /// nodes](../operations/security-and-tls.md#between-nodes). Generate it with `flotilla secret`,
    /// because a passphrase can be guessed. Use the same secret on every node, and list two secrets
    /// during a rotation
    "cluster.secret" => base.cluster.secret, bounds = "at least 32 characters";
    /// The PEM files for encrypting the traffic between nodes with certificates instead of
    /// `cluster.secret`
    "cluster.tls" => base.cluster.tls, bounds = "set all or none";
    /// Allows [unencrypted connections between
    /// nodes](../operations/security-and-tls.md#without-encryption) on addresses other than
    /// loopback. Anyone who can reach `cluster.address` can then read and change all data
    "cluster.allow_plain" => base.cluster.allow_plain;

    /// The maximum size of one client's [outbox](#slow-clients-and-backpressure), which holds the
    /// packets that are waiting to be sent to that client
    "outbox.max_bytes" => base.outbox.max_bytes,
        bounds = "at least `engine.max_payload_bytes`",
        default = "`64 MiB`, or `engine.max_payload_bytes` if that is larger";
    /// The maximum number of packets in one client's outbox
    "outbox.max_packets" => base.outbox.max_packets, bounds = "at least 16",
        default = "65,536, plus one per 128 bytes of `outbox.max_bytes` (`589824` in total)";
    /// What the node does when an outbox is full: `disconnect` or `drop_volatile`
    "outbox.policy" => base.outbox.policy;
    /// The maximum memory for all outboxes on the node together
    "outbox.max_total_bytes" => base.outbox.max_total_bytes,
        bounds = "at least `outbox.max_bytes`",
        default = "16 × `outbox.max_bytes`",
        listed = |config| config.base.outbox.total_bytes().into();

    /// The [durability level](#durability), which decides when a log entry counts as stored:
    /// `fsync`, `os` or `memory`
    "raft.durability" => base.raft.durability;
    /// The number of [threads reserved for Raft](#threads-for-consensus)
    "raft.threads" => base.raft.threads,
        bounds = "up to 1024",
        default = "`0` on a standalone node, otherwise `1`",
        listed = list_raft_threads;
    /// How often the leader sends heartbeats to the other nodes
    "raft.heartbeat_interval" => base.raft.heartbeat_interval,
        bounds = "at least `1ms`; at most half of `raft.election_timeout_min`";
    /// The minimum election timeout. A follower that receives no heartbeats starts an election
    /// after a random time between the minimum and the maximum
    "raft.election_timeout_min" => base.raft.election_timeout_min;
    /// The maximum election timeout
    "raft.election_timeout_max" => base.raft.election_timeout_max,
        bounds = "more than `raft.election_timeout_min`; at most half of `cluster.lease`";
    /// How long the leader pauses between two [replication rounds](#replication-rounds) under load
    "raft.gather_interval" => base.raft.gather_interval,
        bounds = "at most `raft.heartbeat_interval`";
    /// In a cluster of five or more nodes, batches of emits of about this size bypass the leader as
    /// [parcels](../concepts/delivery-guarantees.md#parcels). A lower value sends more batches as
    /// parcels. `0` disables parcels, and `1` uses them for batches of any size
    "raft.parcel_bytes" => base.raft.parcel_bytes;
    /// How long a change, such as an emit or a join, may take to be committed. After this time, it
    /// fails with `NoQuorum` if it was never sent, and otherwise with `Timeout`. The timeout is
    /// extended for [large
    /// packets](../concepts/delivery-guarantees.md#slow-links-and-large-packets)
    "raft.propose_timeout" => base.raft.propose_timeout, bounds = "`100ms` to `1h`";
    /// The maximum number of changes that can wait on this node to be added to the Raft log.
    /// Additional changes fail with `Overloaded`
    "raft.max_queued_changes" => base.raft.max_queued_changes, bounds = "at least 1";
    /// The maximum total size of the changes that can wait on this node to be added to the Raft log
    "raft.max_queued_bytes" => base.raft.max_queued_bytes, bounds = "at least 1048576";
    /// The number of log entries between two [snapshots](#snapshots)
    "raft.snapshot_interval" => base.raft.snapshot_interval, bounds = "100 to 1000000000";
    /// When a voter has been unreachable for this long, the cluster [replaces it with a
    /// learner](../operations/cluster-management.md#voters-and-learners), if one is available
    "raft.replace_voter_after" => base.raft.replace_voter_after,
        bounds = "`cluster.lease` to 30 days";

    /// The URL path at which the node serves Socket.IO and the browser client. Write it exactly as
    /// it appears in a URL
    "engine.path" => base.engine.path, bounds = "starts with a slash, and is not just `/`";
    /// Whether requests must have a slash after the path. The matching client option is
    /// `addTrailingSlash`
    "engine.add_trailing_slash" => base.engine.add_trailing_slash;
    /// How often the node pings each client
    "engine.ping_interval" => base.engine.ping_interval, bounds = "up to 1 day";
    /// How long the node waits for a client to answer a ping before it closes the connection
    "engine.ping_timeout" => base.engine.ping_timeout, bounds = "up to 1 day";
    /// The time limit for an upgrade from polling to WebSocket
    "engine.upgrade_timeout" => base.engine.upgrade_timeout, bounds = "up to 1 day";
    /// The maximum size of a WebSocket message or a POST body that a client sends
    "engine.max_payload_bytes" => base.engine.max_payload_bytes, bounds = "1024 to 1073741824";
    /// The transports that clients can use
    "engine.transports" => base.engine.transports, bounds = "at least one";
    /// Whether clients that connect with polling are offered an upgrade to WebSocket
    "engine.allow_upgrades" => base.engine.allow_upgrades;
    /// Whether the node also accepts [Socket.IO 2
    /// clients](../operations/cluster-management.md#clients-of-socketio-2)
    "engine.allow_eio3" => base.engine.allow_eio3;
    /// The origins that [CORS](#cors) allows for polling, or `["*"]` for all origins. If the list
    /// is empty, this setting adds no CORS headers
    "engine.cors_origins" => base.engine.cors_origins;
    /// The full set of [CORS options](#cors). Overrides `engine.cors_origins`
    "engine.cors" => base.engine.cors;
    /// Rejects browsers whose origin is not allowed, on every transport. See [Origin
    /// check](#origin-check)
    "engine.check_origin" => base.engine.check_origin;
    /// Sets a [cookie that contains the connection id](#connection-cookie)
    "engine.cookie" => base.engine.cookie;
    /// Enables [compression](#compression) for polling responses
    "engine.http_compression" => base.engine.http_compression;
    /// Enables [compression](#compression) for WebSocket messages
    "engine.websocket_compression" => base.engine.websocket_compression;
    /// The proxies whose `X-Forwarded-…` headers the node trusts to report the [client's
    /// address](../operations/load-balancing.md#client-addresses)
    "engine.trust_proxy" => base.engine.trust_proxy;

    /// The node closes a connection that has not joined any namespace within this time
    "socketio.connect_timeout" => base.socketio.connect_timeout, bounds = "up to 1 day";
    /// Whether a node removes a dynamic namespace when its last socket on that node disconnects
    "socketio.cleanup_empty_child_namespaces" => base.socketio.cleanup_empty_child_namespaces;
    /// The packet format: `default`, or `msgpack` for clients that use `socket.io-msgpack-parser`.
    /// All clients and nodes must use the same format
    "socketio.parser" => base.socketio.parser;
    /// The maximum number of binary values in a [packet](limits.md#packets). This setting has no
    /// effect with `msgpack`
    "socketio.max_attachments" => base.socketio.max_attachments, bounds = "10 to 1000";
    /// The maximum number of elements in a [packet](limits.md#packets). The event name, each
    /// argument and the recovery offset count as one element each
    "socketio.max_elements" => base.socketio.max_elements, bounds = "100 to 4096";
    /// The maximum nesting depth of a [packet](limits.md#packets) that contains binary values
    "socketio.max_depth" => base.socketio.max_depth, bounds = "100 to 127";
    /// Whether the node serves the browser client at `/socket.io/socket.io.js`
    "socketio.serve_client" => base.socketio.serve_client;
    /// The `dist` directory of the npm package `socket.io-client`. Required only if the binary was
    /// built without npm
    "socketio.client_dir" => base.socketio.client_dir, default = "the client embedded in the binary";

    /// Where the node looks for a client's [session token](../rust/sessions.md): any of `cookie`,
    /// `query` and `auth`. The first source that matches is used. If the list is empty, each
    /// connection gets its own session
    "session.sources" => base.session.sources;
    /// The secrets for signing session ids. The first secret signs new ids, and all of them are
    /// accepted for verification. Use the same list on every node
    "session.secrets" => base.session.secrets,
        bounds = "at least one if `session.sources` is set and `session.require_signed` is `true`";
    /// Whether the node rejects session ids that have no signature. Set it to `false` for api.io
    /// clients
    "session.require_signed" => base.session.require_signed;
    /// Whether the node rejects clients that do not present a session
    "session.required" => base.session.required;
    /// How long the cluster keeps an unused session. Changing this setting affects only new
    /// sessions
    "session.max_age" => base.session.max_age, bounds = "`1s` to 1 year";
    /// The maximum size of one session, as JSON. A write that would exceed this size fails. The
    /// limit applies even if `session.sources` is empty
    "session.max_bytes" => base.session.max_bytes, bounds = "64 to 8388608";
    /// The maximum [memory for sessions](#memory-for-sessions) on each node. Every node stores all
    /// of the cluster's sessions
    "session.max_total_bytes" => base.session.max_total_bytes,
        bounds = "at least 1048576",
        is_valid = |config| config.base.session.max_total_bytes >= 1 << 20;
    /// The field in the client's `auth` option that contains the session token, if
    /// `session.sources` includes `auth`
    "session.auth_field" => base.session.auth_field;
    /// The query parameter that contains the session token or a whole cookie header, if
    /// `session.sources` includes `query`
    "session.query_parameter" => base.session.query_parameter, bounds = "not a parameter that Engine.IO uses";
    /// The session keys to [index](../guides/sessions.md#session-index). Filtering by an indexed
    /// key is faster, and causes fewer failed recoveries. The key `user` is always indexed if you
    /// use workers, tokens or the HTTP API. The list may differ between nodes
    "session.index" => base.session.index, bounds = "up to 64 keys";
    /// The name of the session cookie, if `session.sources` includes `cookie`
    "session.cookie.name" => base.session.cookie.name;
    /// The cookie's `Path` attribute. Set it to `""` to omit the attribute
    "session.cookie.path" => base.session.cookie.path;
    /// The cookie's `Domain` attribute
    "session.cookie.domain" => base.session.cookie.domain;
    /// The cookie's `HttpOnly` attribute
    "session.cookie.http_only" => base.session.cookie.http_only;
    /// The cookie's `SameSite` attribute: `lax`, `strict` or `none`. Set it to `unset` to omit the
    /// attribute
    "session.cookie.same_site" => base.session.cookie.same_site,
        bounds = "`none` requires `session.cookie.secure`";
    /// The cookie's `Secure` attribute
    "session.cookie.secure" => base.session.cookie.secure;
    /// The cookie's `Max-Age` attribute. If this setting is unset, the cookie expires when the
    /// browser closes
    "session.cookie.max_age" => base.session.cookie.max_age, bounds = "at least `1s`";

    /// Enables [connection state recovery](../guides/connection-state-recovery.md) for all
    /// namespaces that use replicated delivery. Set it to `true` for the defaults, or to a table of
    /// options
    "recovery" => recovery;
    /// Settings for individual namespaces, each in a table such as `[namespaces."/chat"]`. The key
    /// `delivery` selects the [delivery mode](../concepts/delivery-guarantees.md): `replicated`
    /// (the default) or `direct`. The key `recovery` configures [recovery for that namespace
    /// only](../guides/connection-state-recovery.md#single-namespaces)
    "namespaces" => base.namespaces, bounds = "`recovery` requires `replicated` delivery";

    /// Which messages the node [logs](../operations/runbook.md#logs), in the filter syntax of the
    /// Rust crate `tracing`
    "log.filter" => base.log.filter;
    /// The log format: `text`, or `json` for one JSON object per line
    "log.format" => base.log.format;

    /// The event names that get [their own time series](metrics.md#events). All other events are
    /// counted under the label value `other`
    "metrics.events" => metrics.events,
        bounds = "up to 100 names of 1 to 99 bytes, and not `other`",
        is_valid = |config| config.metrics.events.len() <= 100
            && config.metrics.events.iter().all(|it| (1..100).contains(&it.len()) && it != "other");

    /// The username for logging in to the [admin UI](../operations/admin-ui.md)
    "admin_ui.username" => base.admin_ui.username;
    /// The password for the admin UI. Use the same password on every node
    "admin_ui.password" => base.admin_ui.password, bounds = "at least 12 characters";
    /// In `development` mode, the admin UI shows individual sockets and events. In `production`
    /// mode, it shows only statistics
    "admin_ui.mode" => base.admin_ui.mode;
    /// Prevents users of the admin UI from changing anything
    "admin_ui.readonly" => base.admin_ui.readonly;
    /// The directory from which the admin UI is served: `ui/dist` in the npm package
    /// `@socket.io/admin-ui`
    "admin_ui.dir" => base.admin_ui.dir, default = "the files embedded in the binary";
    /// Enables the admin UI by adding `admin` to the applications listed in `apps`
    "admin_ui.enabled" => base.admin_ui.enabled,
        listed = |config| config.base.apps.contains(&App::Admin).into();

    /// The address on which the node [accepts workers](../concepts/workers.md#nodes-for-workers),
    /// if `apps` includes `gateway`
    "gateway.address" => base.gateway.address,
        bounds = "a loopback address, unless `gateway.keys` is set",
        port = Some(6001);
    /// The keys that workers authenticate with, each in plain text or as `sha256:<hex>`
    "gateway.keys" => base.gateway.keys, bounds = "at least 16 ASCII characters, no spaces";
    /// Whether the node sends an event again to the next worker if the previous worker handled the
    /// event but failed before it sent the ack
    "gateway.redeliver" => base.gateway.redeliver;
    /// The node treats a worker as failed if the worker sends nothing for this long. Raise the
    /// timeout if your handlers block the worker for longer
    "gateway.worker_timeout" => base.gateway.worker_timeout, bounds = "up to 1 day";
    /// How long a new client waits [when no worker is
    /// available](../concepts/worker-failures.md#no-worker)
    "gateway.no_worker_timeout" => base.gateway.no_worker_timeout, bounds = "up to 1 day";
    /// How long the next worker waits for the active worker to [finish its shutdown
    /// code](../guides/stateful-and-single-process-apps.md#saving-at-shutdown). Applies only if
    /// `gateway.placement` is `single`
    "gateway.save_timeout" => base.gateway.save_timeout, bounds = "up to 1 day";
    /// The maximum number of workers that can connect to this node
    "gateway.max_workers" => base.gateway.max_workers, bounds = "at least 1";
    /// The maximum number of frames (messages from the node) that a worker has not handled yet. At
    /// [this limit](limits.md#workers), the node stops reading from the worker's clients
    "gateway.max_pending_frames" => base.gateway.max_pending_frames, bounds = "at least 1";
    /// The maximum total size of the frames that a worker has not handled yet
    "gateway.max_pending_bytes" => base.gateway.max_pending_bytes, bounds = "at least 1";
    /// The maximum number of events that the node queues from a client while that client has no
    /// worker
    "gateway.max_waiting_events" => base.gateway.max_waiting_events, bounds = "at least 1";
    /// The maximum total size of the events that the node queues from a client while that client
    /// has no worker
    "gateway.max_waiting_bytes" => base.gateway.max_waiting_bytes, bounds = "at least 1";
    /// The maximum size of a message from a worker, including attachments. If the node receives a
    /// larger message, it closes the worker connection
    "gateway.max_message_bytes" => base.gateway.max_message_bytes, bounds = "at most 16 MiB";
    /// The maximum size of a `socket.data` value that the node keeps for the socket's next worker.
    /// If the data is larger, the worker receives a warning
    "gateway.max_data_bytes" => base.gateway.max_data_bytes, bounds = "at least 1";
    /// The [placement rule](../guides/stateful-and-single-process-apps.md), which decides which
    /// clients must share a worker. Use the same value on every node
    "gateway.placement" => base.gateway.placement,
        bounds = "`single`, `namespace`, `query:NAME` or `cookie:NAME`";
    /// Declares that you run a [single-process
    /// application](../guides/stateful-and-single-process-apps.md#a-single-process-with-systemd).
    /// The worker then does not wait for unresponsive clients when it shuts down, and starting a
    /// second worker causes a warning
    "gateway.one_process" => base.gateway.one_process;
    /// Whether the node assigns new clients to the [workers](../concepts/workers.md) that are
    /// connected to it, if it has any, rather than to workers on other nodes
    "gateway.prefer_own_workers" => base.gateway.prefer_own_workers,
        default = "`true` with direct delivery; otherwise only while the workers are evenly loaded";

    /// The address on which the node serves the [HTTP API](http-api.md)
    "push.address" => push.address,
        bounds = "a loopback address, unless `push.keys` is set",
        port = Some(7001),
        default = "off";
    /// The [API keys](http-api.md#keys) that backends authenticate with, each in plain text, as
    /// `sha256:<hex>`, or as a table
    "push.keys" => push.keys, bounds = "at least 16 ASCII characters, no spaces";
    /// The maximum size of a request body
    "push.max_body_bytes" => push.max_body_bytes, bounds = "1 KiB to 24 MiB";
    /// The maximum number of authenticated connections from backends to this node
    "push.max_connections" => push.max_connections, bounds = "1 to 1000000";
    /// The maximum number of idempotency keys that the whole cluster remembers. Each key is kept
    /// for 5 minutes. See [Capacity planning](../operations/capacity-planning.md)
    "push.max_keys" => push.max_keys, bounds = "1 to 100000000";

    /// The namespaces in which clients must present a
    /// [token](../guides/token-authentication.md#tokens). `"*"` means all namespaces except the one
    /// that the admin UI uses
    "auth.namespaces" => auth.namespaces, bounds = "cannot be combined with `session.sources`";
    /// The secrets for tokens that are signed with HS256, HS384 or HS512. The first secret signs
    /// new tokens, and all of them are accepted for verification
    "auth.secrets" => auth.secrets, bounds = "at least 32 characters";
    /// The URL or file that contains the public keys of an [identity
    /// provider](../guides/identity-providers.md), in JWKS or PEM format
    "auth.jwks" => auth.jwks,
        bounds = "requires `auth.issuer` and `auth.audience`, unless it is a PEM file",
        listed = |config| config.auth.jwks.as_deref().map(without_credentials).into();
    /// The HTTP proxy through which the node loads `auth.jwks`, such as
    /// `http://name:password@proxy:3128`
    "auth.jwks_proxy" => auth.jwks_proxy,
        listed = |config| config.auth.jwks_proxy.as_deref().map(without_credentials).into();
    /// Allows `auth.jwks` to be an `http://` URL on a host other than loopback. Anyone on that
    /// network can then replace the keys
    "auth.jwks_allow_plain" => auth.jwks_allow_plain;
    /// The issuer (`iss`) that every token must have, or a list of allowed issuers
    "auth.issuer" => auth.issuer, is_list = false, listed = |it| text_or_list(&it.auth.issuer);
    /// The audience that every token must have, or a list of allowed audiences
    "auth.audience" => auth.audience, is_list = false, listed = |it| text_or_list(&it.auth.audience);
    /// The claims that every token must have, each written as `claim=value`. If you list several
    /// values for one claim, a token needs only one of them
    "auth.required_claims" => auth.required_claims;
    /// The [claims](../guides/identity-providers.md#claims) to copy into the client's session, each
    /// written as `claim` or `key=claim`
    "auth.session_claims" => auth.session_claims;
    /// The rooms that every client with a token joins. A room name can include
    /// [claims](../guides/identity-providers.md#claims), as in `team:{groups}`
    "auth.rooms" => auth.rooms;
    /// The rooms that every client with a token is allowed to join, such as `doc:{org_id}:*`
    "auth.may_join" => auth.may_join;
    /// Whether the node also accepts a token in the [`Authorization: Bearer`
    /// header](../guides/client-libraries.md#tokens-in-a-header)
    "auth.bearer_header" => auth.bearer_header;
    /// The maximum size of a token
    "auth.max_token_bytes" => auth.max_token_bytes, bounds = "1 KiB to 256 KiB";
    /// The maximum lifetime of a token, from `iat` to `exp`. The node rejects tokens with a longer
    /// lifetime, and keeps [revocations](../guides/token-authentication.md#revoke-tokens) for this
    /// long
    "auth.max_lifetime" => auth.max_lifetime, bounds = "`1s` to 366 days";
    /// The time by which the identity provider [backdates the `iat`
    /// claim](../guides/identity-providers.md#microsoft-entra-id)
    "auth.iat_offset" => auth.iat_offset, bounds = "whole seconds, up to `1h`";
    /// The claims that can contain the audience. The node uses the first one that is present in the
    /// token
    "auth.claims.audience" => auth.claims.audience, bounds = "at least one";
    /// The claim that identifies the user
    "auth.claims.user" => auth.claims.user;
    /// The claim that contains additional session keys. Set it to `""` to read no such claim
    "auth.claims.session" => auth.claims.session;
    /// The claim that lists the client's rooms. Set it to `""` to read no such claim
    "auth.claims.rooms" => auth.claims.rooms;
    /// The claim that lists the rooms that the client is allowed to join. Set it to `""` to read no
    /// such claim
    "auth.claims.may_join" => auth.claims.may_join;
    /// The claim that identifies a user's login on one device, such as `sid`. Set it if you want to
    /// [log out a single device](../guides/token-authentication.md#log-out-one-device)
    "auth.claims.login" => auth.claims.login, default = "none", bounds = "requires `auth.max_lifetime`";

    /// The rooms in which the cluster tracks [presence](../guides/presence.md), in all namespaces.
    /// Each entry is a room name, or a prefix followed by `*`
    "presence.rooms" => presence.rooms;
    /// The session keys that are included in a member's `info`, which watching clients and the
    /// `members` call receive
    "presence.keys" => presence.keys;
    /// How long a user remains a member of a room after their socket disconnects
    "presence.grace" => presence.grace,
        bounds = "up to `1h`",
        is_valid = |config| config.presence.grace.as_secs_f64() <= 3600.0;
    /// Where the cluster sends the presence events `joined` and `left`: `webhook` or `application`
    "presence.notify" => presence.notify, default = "not sent";

    /// The URL at which your backend receives [webhooks](../guides/webhooks.md) for presence events
    /// and client events
    "webhook.url" => webhook.url,
        listed = |config| config.webhook.url.as_deref().map(without_credentials).into();
    /// The signing secrets, in the Standard Webhooks format. Every request is signed with each of
    /// these secrets
    "webhook.secrets" => webhook.secrets,
        bounds = "`whsec_` followed by at least 24 bytes in base64";
    /// The names of the client events that the node forwards to your backend
    "webhook.events" => webhook.events,
        bounds = "requires `push` in `apps`";
    /// How long the node waits for your backend to respond to a request. The same timeout applies
    /// to a presence handler in your application
    "webhook.timeout" => webhook.timeout,
        bounds = "`100ms` to `10m`",
        is_valid = |config| (100..=600_000).contains(&config.webhook.timeout.as_millis());
    /// The maximum number of concurrent webhook requests that this node makes for client events
    "webhook.max_requests" => webhook.max_requests,
        bounds = "1 to 10000",
        is_valid = |config| (1..=10_000).contains(&config.webhook.max_requests);

    /// The names of the [events that clients may send to each
    /// other](../guides/client-to-client-events.md). An empty list disables this feature
    "publish.events" => publish.events, bounds = "requires `publish.rooms`";
    /// The rooms whose members may publish events, in all namespaces. Each entry is a room name, or
    /// a prefix followed by `*`
    "publish.rooms" => publish.rooms;
    /// The keys from the sender's session that recipients receive as `info`
    "publish.keys" => publish.keys;
    /// The maximum number of events that one socket may publish per second
    "publish.rate" => publish.rate,
        bounds = "1 to 1000",
        is_valid = |config| (1..=1000).contains(&config.publish.rate);
}

fn list_apps(config: &FullConfig) -> Value {
    let mut apps = config.base.apps.clone();
    apps.sort_by_key(|app| *app == App::Push);
    apps.dedup_by(|one, other| [*one, *other] == [App::Push; 2]);
    apps.listed()
}

fn text_or_list(texts: &[String]) -> Value {
    if texts.len() > 1 { texts.into() } else { texts.first().cloned().into() }
}

fn list_raft_threads(config: &FullConfig) -> Value {
    let Config { cluster, raft, .. } = &config.base;
    raft.own_threads(cluster, cluster.advertise.as_ref().unwrap_or(&cluster.address)).into()
}

/// Hides the parts of a URL that may hold a password or a token.
fn without_credentials(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (rest, query) = rest.split_once('?').map_or((rest, ""), |(rest, _)| (rest, "?…"));
    let (user, rest) = rest.rsplit_once('@').map_or(("", rest), |(_, rest)| ("…@", rest));
    format!("{scheme}://{user}{rest}{query}")
}
