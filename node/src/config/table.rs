//! Declares all settings, in the order of the manual. `config/setting.rs` explains a declaration.

use std::time::Duration;

use serde_json::Value;

use super::setting::{Setting, settings};
use super::values::SettingValue;
use super::{App, Config, FullConfig};

settings! {
    /// [Built-in applications](#built-in-applications) to run
    "apps" => base.apps, listed = list_apps;
    /// Directory for the log, the snapshots and `addresses.json`. Each node needs its own
    "data_dir" => base.data_dir;
    /// Time for load balancers to notice that [the node stops](../operations/cluster-management.md#stopping-a-node)
    "drain_delay" => base.drain_delay, bounds = "up to 1 day";
    /// Time limit for a graceful shutdown, counted from the end of `drain_delay`
    "drain_timeout" => base.drain_timeout, bounds = "up to 1 day";
    /// Connections that a shutdown closes in a second. By default, they close evenly over half of
    /// `drain_timeout`
    "drain_rate" => base.drain_rate, bounds = "1 to 1000000";
    /// A shutdown waits for [Rust handlers and your HTTP server](../rust/axum.md#shutdown)
    "drain_handlers" => drain_handlers;

    /// Name of the node in logs. Give each node another name
    "node.name" => base.node.name, bounds = "1 to 64 printable ASCII characters, no spaces";
    /// Threads that serve clients. The threads of `raft.threads` are extra
    "node.threads" => base.node.threads,
        bounds = "1 to 1024",
        default = "cores − 1",
        listed = |config| config.base.node.threads().into();
    /// [Scheduling policy](#scheduling) of the threads: `inherit` or `batch`
    "node.scheduling" => base.node.scheduling;

    /// Address for clients
    "listen.address" => base.listen.address, port = Some(3001);
    /// How long an HTTP connection may be idle. [Longer than at the load
    /// balancer](../operations/load-balancing.md#idle-connections)
    "listen.keep_alive" => base.listen.keep_alive,
        bounds = "up to 1 day";
    /// Addresses or networks of proxies that must send the [PROXY protocol](#proxy-protocol), or
    /// `true` for everybody
    "listen.proxy_protocol" => base.listen.proxy_protocol;
    /// Files in PEM for [TLS with clients](../operations/security-and-tls.md#tls-for-clients). Without them, clients
    /// use `http` and `ws`
    "listen.tls" => base.listen.tls,
        bounds = "both or none";

    /// Address for metrics and probes. Keep it private
    "admin.address" => base.admin.address, bounds = "not `listen.address`", port = Some(4001);
    /// Needed for requests that [change something](../operations/security-and-tls.md#who-may-use-the-admin-port) at the
    /// admin port
    "admin.token" => base.admin.token,
        bounds = "16 to 256 printable ASCII characters, no spaces";

    /// New connections that the node accepts in a second: [rates](#rate-limiting)
    "limits.connection_rate" => base.limits.connection_rate, bounds = "1 to 1000000";
    /// New connections that the node accepts from one address in a second
    "limits.address_rate" => base.limits.address_rate, bounds = "1 to 1000000";
    /// Events that the node handles from one socket in a second
    "limits.event_rate" => base.limits.event_rate, bounds = "1 to 1000000";

    /// Address for other nodes. Keep it private
    "cluster.address" => base.cluster.address,
        bounds = "loopback, unless `cluster.secret`, `cluster.tls` or `cluster.allow_plain` is set",
        port = Some(5001),
        default = "free port of `127.0.0.1`";
    /// Address that other nodes connect to. Necessary if `cluster.address` is `0.0.0.0` or `[::]`
    "cluster.advertise" => base.cluster.advertise, default = "`cluster.address`";
    /// [Addresses](#addresses) of nodes to ask for the cluster. The same list on every node; it may
    /// include the node itself
    "cluster.seeds" => base.cluster.seeds,
        bounds = "at least one if `cluster.bootstrap_expect` is more than 1";
    /// Number of nodes that [form a new cluster](../operations/cluster-management.md#form-a-cluster). The same on every node
    "cluster.bootstrap_expect" => base.cluster.bootstrap_expect,
        bounds = "1 to 64",
        default = "1; none if a seed is a DNS name",
        listed = |config| Some(config.base.cluster.bootstrap_expect).filter(|it| *it > 0).into();
    /// A node that is silent for this long, plus `cluster.stall_grace`, is declared dead
    "cluster.lease" => base.cluster.lease,
        bounds = "`1s` to `1h`; at least twice `raft.election_timeout_max`";
    /// A silent node is declared dead this much later, so that a short stall costs no client. Relays
    /// last as long. The same on every node
    "cluster.stall_grace" => base.cluster.stall_grace,
        bounds = "`1ms` to `1h`",
        is_valid = |config| (Duration::from_millis(1)..=Duration::from_hours(1)).contains(&config.base.cluster.stall_grace);
    /// A node that [reaches no majority](../concepts/delivery-guarantees.md#a-node-is-unhealthy) of the voters for this long
    /// closes its connections
    "cluster.isolation_timeout" => base.cluster.isolation_timeout,
        bounds = "`1s` to 1 day, or `never`",
        is_valid = |config| config.base.cluster.isolation_timeout.is_none_or(|it| (1..=86_400).contains(&it.as_secs()));
    /// The cluster [moves clients](../operations/cluster-management.md#rebalancing) when its nodes have had uneven numbers of
    /// connections for this long. The same on every node
    "cluster.rebalance_after" => base.cluster.rebalance_after,
        bounds = "`1s` to 1 day",
        default = "never",
        is_valid = |config| config.base.cluster.rebalance_after.is_none_or(|it| (1..=86_400).contains(&it.as_secs()));
    /// Highest [feature level](../operations/upgrading.md#feature-levels) that the node agrees to
    "cluster.max_feature_level" => base.cluster.max_feature_level,
        bounds = "from 11",
        default = "newest";
    /// Random secret for [encryption between nodes](../operations/security-and-tls.md#between-nodes), the same on every
    /// node. Use `flotilla secret`: a passphrase can be guessed. A list of two while it is replaced
    "cluster.secret" => base.cluster.secret, bounds = "from 32 characters";
    /// Files in PEM for encryption between nodes, in place of `cluster.secret`
    "cluster.tls" => base.cluster.tls, bounds = "all or none";
    /// Allow links [without encryption](../operations/security-and-tls.md#without-encryption) beyond loopback. Everyone
    /// who reaches `cluster.address` can then read and change all data
    "cluster.allow_plain" => base.cluster.allow_plain;

    /// Bytes that may wait for one client: [outboxes](#slow-clients-and-backpressure)
    "outbox.max_bytes" => base.outbox.max_bytes,
        bounds = "at least `engine.max_payload_bytes`",
        default = "`64 MiB`, or `engine.max_payload_bytes` if that is larger";
    /// Packets that may wait for one client
    "outbox.max_packets" => base.outbox.max_packets, bounds = "at least 16",
        default = "65,536, and one for every 128 bytes of `outbox.max_bytes`: `589824`";
    /// What happens at these limits: `disconnect` or `drop_volatile`
    "outbox.policy" => base.outbox.policy;
    /// Memory for the packets that wait for all clients together
    "outbox.max_total_bytes" => base.outbox.max_total_bytes,
        bounds = "at least `outbox.max_bytes`",
        default = "16 × `outbox.max_bytes`",
        listed = |config| config.base.outbox.total_bytes().into();

    /// When a log entry counts as stored: [`fsync`, `os` or `memory`](#durability)
    "raft.durability" => base.raft.durability;
    /// [Threads for consensus](#threads-for-consensus)
    "raft.threads" => base.raft.threads,
        bounds = "up to 1024",
        default = "`0` or `1`",
        listed = list_raft_threads;
    /// Time between two heartbeats of the leader
    "raft.heartbeat_interval" => base.raft.heartbeat_interval,
        bounds = "from `1ms`; at most half of `raft.election_timeout_min`";
    /// A follower without heartbeats starts an election after a random time: at least this long
    "raft.election_timeout_min" => base.raft.election_timeout_min;
    /// Upper end of that random time
    "raft.election_timeout_max" => base.raft.election_timeout_max,
        bounds = "more than `raft.election_timeout_min`; at most half of `cluster.lease`";
    /// Pause between two [replication rounds](#replication-rounds) under load
    "raft.gather_interval" => base.raft.gather_interval,
        bounds = "at most `raft.heartbeat_interval`";
    /// From five nodes on, large batches of emits bypass the leader as
    /// [parcels](../concepts/delivery-guarantees.md#parcels). A lower value makes more batches do so. `0`: never. `1`:
    /// always
    "raft.parcel_bytes" => base.raft.parcel_bytes;
    /// A change that is not committed in this time fails: `NoQuorum` if it was never sent, else
    /// `Timeout`. [Large packets](../concepts/delivery-guarantees.md#slow-links-and-large-packets) extend it
    "raft.propose_timeout" => base.raft.propose_timeout, bounds = "`100ms` to `1h`";
    /// Changes that may wait to be proposed. Further ones fail with `Overloaded`
    "raft.max_queued_changes" => base.raft.max_queued_changes, bounds = "from 1";
    /// The same limit in bytes
    "raft.max_queued_bytes" => base.raft.max_queued_bytes, bounds = "from 1048576";
    /// Log entries between two [snapshots](#snapshots)
    "raft.snapshot_interval" => base.raft.snapshot_interval, bounds = "100 to 1000000000";
    /// A voter that is silent for this long is [replaced](../operations/cluster-management.md#voters-and-learners), if a
    /// learner is available
    "raft.replace_voter_after" => base.raft.replace_voter_after,
        bounds = "`cluster.lease` to 30 days";

    /// Path of the protocol and of the client bundle, as it stands in a URL
    "engine.path" => base.engine.path, bounds = "starts with a slash; not `/`";
    /// Requests must have a slash after the path. Clients have an option with the same name
    "engine.add_trailing_slash" => base.engine.add_trailing_slash;
    /// Time between two pings
    "engine.ping_interval" => base.engine.ping_interval, bounds = "up to 1 day";
    /// Time for a client to respond to a ping, before the node closes the connection
    "engine.ping_timeout" => base.engine.ping_timeout, bounds = "up to 1 day";
    /// Time limit for an upgrade from polling to WebSocket
    "engine.upgrade_timeout" => base.engine.upgrade_timeout, bounds = "up to 1 day";
    /// Longest WebSocket message or POST body of a client
    "engine.max_payload_bytes" => base.engine.max_payload_bytes, bounds = "1024 to 1073741824";
    /// Transports that the node offers
    "engine.transports" => base.engine.transports, bounds = "at least one";
    /// The handshake offers polling clients the upgrade to WebSocket
    "engine.allow_upgrades" => base.engine.allow_upgrades;
    /// Serve [clients of Socket.IO 2](../operations/cluster-management.md#clients-of-socketio-2) too
    "engine.allow_eio3" => base.engine.allow_eio3;
    /// Origins of pages that may use polling, or `["*"]`: [CORS](#cors). Empty: no CORS headers
    "engine.cors_origins" => base.engine.cors_origins;
    /// All [CORS options](#cors). Overrides `engine.cors_origins`
    "engine.cors" => base.engine.cors;
    /// Refuse pages of [foreign origins](#origin-check) on every transport
    "engine.check_origin" => base.engine.check_origin;
    /// Set a [cookie](#cookie-of-the-connection) with the connection's id
    "engine.cookie" => base.engine.cookie;
    /// [Compress](#compression) polling responses
    "engine.http_compression" => base.engine.http_compression;
    /// [Compress](#compression) WebSocket messages
    "engine.websocket_compression" => base.engine.websocket_compression;
    /// Proxies whose `X-Forwarded-…` headers the node trusts:
    /// [operations/load-balancing.md](../operations/load-balancing.md#client-addresses)
    "engine.trust_proxy" => base.engine.trust_proxy;

    /// A connection that joins no namespace in this time is closed
    "socketio.connect_timeout" => base.socketio.connect_timeout, bounds = "up to 1 day";
    /// Remove a dynamic namespace from a node when its last socket there is gone
    "socketio.cleanup_empty_child_namespaces" => base.socketio.cleanup_empty_child_namespaces;
    /// `default`, or `msgpack` for clients with `socket.io-msgpack-parser`. The same for all
    /// clients and nodes
    "socketio.parser" => base.socketio.parser;
    /// Binary values in [one packet](limits.md#packets). It has no effect with `msgpack`
    "socketio.max_attachments" => base.socketio.max_attachments, bounds = "10 to 1000";
    /// Elements of [one packet](limits.md#packets): its arguments, the name of the event, and the
    /// offset of recovery
    "socketio.max_elements" => base.socketio.max_elements, bounds = "100 to 4096";
    /// Levels of nesting in [a packet](limits.md#packets) that has binary values
    "socketio.max_depth" => base.socketio.max_depth, bounds = "100 to 127";
    /// Serve the browser client at `/socket.io/socket.io.js`
    "socketio.serve_client" => base.socketio.serve_client;
    /// Directory `dist` of the npm package `socket.io-client`. Needed if the program was built
    /// without npm
    "socketio.client_dir" => base.socketio.client_dir, default = "the client in the program";

    /// Where clients present their [session](../rust/sessions.md): `cookie`, `query`, `auth`.
    /// The first match counts. Empty: one session for each connection
    "session.sources" => base.session.sources;
    /// Keys for signatures. The first signs, all verify. The same on every node
    "session.secrets" => base.session.secrets,
        bounds = "at least one with `session.require_signed` and `session.sources`";
    /// Refuse session ids without a signature. Clients of api.io need `false`
    "session.require_signed" => base.session.require_signed;
    /// Refuse clients that present no session
    "session.required" => base.session.required;
    /// How long an unused session is kept. A change applies to new sessions
    "session.max_age" => base.session.max_age, bounds = "`1s` to 1 year";
    /// Largest size of a session as JSON. Larger writes fail. Applies without `session.sources` too
    "session.max_bytes" => base.session.max_bytes, bounds = "64 to 8388608";
    /// [Memory for all sessions](#memory-for-sessions) of the cluster, on each node
    "session.max_total_bytes" => base.session.max_total_bytes,
        bounds = "at least 1048576",
        is_valid = |config| config.base.session.max_total_bytes >= 1 << 20;
    /// For the source `auth`: field of the client's `auth` option
    "session.auth_field" => base.session.auth_field;
    /// For the source `query`: parameter with the token, or with a whole cookie header
    "session.query_parameter" => base.session.query_parameter, bounds = "no parameter of Engine.IO";
    /// Session keys whose filters are fast in all calls, and help recovery. With the HTTP API, tokens or workers, `user` is
    /// always indexed. May differ between nodes
    "session.index" => base.session.index, bounds = "up to 64 keys";
    /// For the source `cookie`: name of the cookie
    "session.cookie.name" => base.session.cookie.name;
    /// Attribute `Path`. `""` omits it
    "session.cookie.path" => base.session.cookie.path;
    /// Attribute `Domain`
    "session.cookie.domain" => base.session.cookie.domain;
    /// Attribute `HttpOnly`
    "session.cookie.http_only" => base.session.cookie.http_only;
    /// Attribute `SameSite`: `lax`, `strict`, `none`, or `unset` to omit it
    "session.cookie.same_site" => base.session.cookie.same_site,
        bounds = "`none` needs `session.cookie.secure`";
    /// Attribute `Secure`
    "session.cookie.secure" => base.session.cookie.secure;
    /// Attribute `Max-Age`. Without it the browser deletes the cookie when it closes
    "session.cookie.max_age" => base.session.cookie.max_age, bounds = "from `1s`";

    /// [Connection state recovery](../guides/connection-state-recovery.md) for all namespaces with replicated delivery: a
    /// table, or `true` for its defaults
    "recovery" => recovery;
    /// A table for each namespace, such as `[namespaces."/chat"]`. Its `delivery` is the [order of
    /// delivery](../concepts/delivery-guarantees.md): `replicated` by default, or `direct`. Its `recovery` is for
    /// [this namespace alone](../guides/connection-state-recovery.md#single-namespaces)
    "namespaces" => base.namespaces, bounds = "`recovery` needs `replicated`";

    /// What to [log](../operations/runbook.md#logs), as a filter of the Rust crate `tracing`
    "log.filter" => base.log.filter;
    /// `text`, or `json` with one object a line
    "log.format" => base.log.format;

    /// Event names that get [series of their own](metrics.md#events). All others share the label
    /// `other`
    "metrics.events" => metrics.events,
        bounds = "up to 100 names of 1 to 99 bytes, and not `other`",
        is_valid = |config| config.metrics.events.len() <= 100
            && config.metrics.events.iter().all(|it| (1..100).contains(&it.len()) && it != "other");

    /// For the application `admin`: name with which admins [log in](../operations/admin-ui.md)
    "admin_ui.username" => base.admin_ui.username;
    /// Password of the admins. The same on every node
    "admin_ui.password" => base.admin_ui.password, bounds = "at least 12 characters";
    /// `development`: admins see sockets and events. `production`: only numbers
    "admin_ui.mode" => base.admin_ui.mode;
    /// Admins can change nothing
    "admin_ui.readonly" => base.admin_ui.readonly;
    /// Directory of the page: `ui/dist` of the npm package `@socket.io/admin-ui`
    "admin_ui.dir" => base.admin_ui.dir, default = "the page in the program";
    /// `true` adds the application `admin` to `apps`, and keeps the others
    "admin_ui.enabled" => base.admin_ui.enabled,
        listed = |config| config.base.apps.contains(&App::Admin).into();

    /// For the application `gateway`: address for [workers](../concepts/workers.md#nodes-for-workers)
    "gateway.address" => base.gateway.address,
        bounds = "loopback, unless `gateway.keys` is set",
        port = Some(6001);
    /// Keys with which workers authenticate, in plain text or as `sha256:<hex>`
    "gateway.keys" => base.gateway.keys, bounds = "at least 16 characters of ASCII, no spaces";
    /// Retry an event at the next worker if a failed worker has handled it but sent no ack
    "gateway.redeliver" => base.gateway.redeliver;
    /// A worker that sends nothing for this long is lost. Raise it for handlers that block
    "gateway.worker_timeout" => base.gateway.worker_timeout, bounds = "at most a day";
    /// How long a new client [waits for a worker](../concepts/worker-failures.md#no-worker)
    "gateway.no_worker_timeout" => base.gateway.no_worker_timeout, bounds = "at most a day";
    /// With the placement `single`, how long the next worker waits for [the shutdown code of the active one](../guides/stateful-and-single-process-apps.md#saving-at-shutdown)
    "gateway.save_timeout" => base.gateway.save_timeout, bounds = "at most a day";
    /// Workers with a link to this node
    "gateway.max_workers" => base.gateway.max_workers, bounds = "at least 1";
    /// Frames that a worker has not handled yet: [limits](limits.md)
    "gateway.max_pending_frames" => base.gateway.max_pending_frames, bounds = "at least 1";
    /// The same limit in bytes
    "gateway.max_pending_bytes" => base.gateway.max_pending_bytes, bounds = "at least 1";
    /// Events that may wait for a client without a worker
    "gateway.max_waiting_events" => base.gateway.max_waiting_events, bounds = "at least 1";
    /// The same limit in bytes
    "gateway.max_waiting_bytes" => base.gateway.max_waiting_bytes, bounds = "at least 1";
    /// Largest message of a worker, with attachments. A larger one ends the link
    "gateway.max_message_bytes" => base.gateway.max_message_bytes, bounds = "at most 16 MiB";
    /// Largest `socket.data` that is kept for the next worker. Beyond it, the worker gets a warning
    "gateway.max_data_bytes" => base.gateway.max_data_bytes, bounds = "at least 1";
    /// Which clients [must have the same worker](../guides/stateful-and-single-process-apps.md). The same on every node
    "gateway.placement" => base.gateway.placement,
        bounds = "`single`, `namespace`, `query:NAME` or `cookie:NAME`";
    /// The application runs as [one process](../guides/stateful-and-single-process-apps.md#a-single-process-with-systemd). Its shutdown does not wait for sleeping clients, and a second worker causes a warning
    "gateway.one_process" => base.gateway.one_process;
    /// Give new clients to the [workers of this node](../concepts/workers.md), if it has any
    "gateway.prefer_own_workers" => base.gateway.prefer_own_workers,
        default = "`true` with direct delivery; otherwise [while the load is even](../concepts/workers.md)";

    /// Address of the [HTTP API for backends](http-api.md)
    "push.address" => push.address,
        bounds = "loopback, unless `push.keys` is set",
        port = Some(7001),
        default = "off";
    /// [API keys](http-api.md#keys) of backends: in plain text, as `sha256:<hex>`, or as a table
    "push.keys" => push.keys, bounds = "at least 16 characters of ASCII, no spaces";
    /// Largest body of a call
    "push.max_body_bytes" => push.max_body_bytes, bounds = "1 KiB to 24 MiB";
    /// Authenticated connections of backends
    "push.max_connections" => push.max_connections, bounds = "1 to 1000000";
    /// Idempotency keys of the last 5 minutes, in the whole cluster. See
    /// [sizing](../operations/capacity-planning.md)
    "push.max_keys" => push.max_keys, bounds = "1 to 100000000";

    /// Namespaces whose clients need a [token](../guides/token-authentication.md#tokens). `"*"` is all but that of the admin
    /// UI
    "auth.namespaces" => auth.namespaces, bounds = "not with `session.sources`";
    /// Secrets for tokens with HS256, HS384 or HS512. The first signs, all verify
    "auth.secrets" => auth.secrets, bounds = "from 32 characters";
    /// URL or file with the public keys of an [identity provider](../guides/identity-providers.md): a JWKS, or PEM
    "auth.jwks" => auth.jwks,
        bounds = "needs `auth.issuer` and `auth.audience`, except for a file in PEM",
        listed = |config| config.auth.jwks.as_deref().map(without_credentials).into();
    /// HTTP proxy through which these keys are loaded, such as `http://name:password@proxy:3128`
    "auth.jwks_proxy" => auth.jwks_proxy,
        listed = |config| config.auth.jwks_proxy.as_deref().map(without_credentials).into();
    /// Allow an `http://` URL beyond loopback in `auth.jwks`. Anybody on that network can then
    /// replace the keys
    "auth.jwks_allow_plain" => auth.jwks_allow_plain;
    /// The `iss` that each token must have, or a list of the allowed ones
    "auth.issuer" => auth.issuer, is_list = false, listed = |it| text_or_list(&it.auth.issuer);
    /// The audience that each token must have, or a list of the allowed ones
    "auth.audience" => auth.audience, is_list = false, listed = |it| text_or_list(&it.auth.audience);
    /// Values that each token must have, as `claim=value`. Several values for one claim are
    /// alternatives
    "auth.required_claims" => auth.required_claims;
    /// [Claims](../guides/identity-providers.md#claims) that become keys of the session, as `claim` or `key=claim`
    "auth.session_claims" => auth.session_claims;
    /// [Rooms](../guides/identity-providers.md#claims) for each client with a token, such as `team:{groups}`
    "auth.rooms" => auth.rooms;
    /// Rooms that each client with a token may join, such as `doc:{org_id}:*`
    "auth.may_join" => auth.may_join;
    /// Also take the token from the header [`Authorization: Bearer`](../guides/client-libraries.md#tokens-in-a-header)
    "auth.bearer_header" => auth.bearer_header;
    /// Longest token
    "auth.max_token_bytes" => auth.max_token_bytes, bounds = "1 KiB to 256 KiB";
    /// Refuse tokens that are valid for longer, from `iat` to `exp`.
    /// [Revocations](../guides/token-authentication.md#revoke-tokens) are kept for this time
    "auth.max_lifetime" => auth.max_lifetime, bounds = "`1s` to 366 days";
    /// How far the provider [backdates `iat`](../guides/identity-providers.md#microsoft-entra-id)
    "auth.iat_offset" => auth.iat_offset, bounds = "whole seconds, up to `1h`";
    /// The first of these claims that a token has is its audience
    "auth.claims.audience" => auth.claims.audience, bounds = "at least one";
    /// The claim that has the user
    "auth.claims.user" => auth.claims.user;
    /// The claim that has further keys of the session. `""` is none
    "auth.claims.session" => auth.claims.session;
    /// The claim that has the rooms. `""` is none
    "auth.claims.rooms" => auth.claims.rooms;
    /// The claim that has the rooms that the client may join. `""` is none
    "auth.claims.may_join" => auth.claims.may_join;
    /// The claim that has the login, such as `sid`, to
    /// [log out one device](../guides/token-authentication.md#log-out-one-device)
    "auth.claims.login" => auth.claims.login, default = "none", bounds = "needs `auth.max_lifetime`";

    /// Rooms with [presence](../guides/presence.md), in all namespaces: names, and prefixes that end in `*`
    "presence.rooms" => presence.rooms;
    /// Session keys that watchers and `members` show as `info`
    "presence.keys" => presence.keys;
    /// How long a user stays a member after a socket has ended
    "presence.grace" => presence.grace,
        bounds = "up to `1h`",
        is_valid = |config| config.presence.grace.as_secs_f64() <= 3600.0;
    /// Who receives `joined` and `left`: `webhook` or `application`
    "presence.notify" => presence.notify, default = "nobody";

    /// The backend's URL for [webhooks](../guides/webhooks.md): presence and the events of clients
    "webhook.url" => webhook.url,
        listed = |config| config.webhook.url.as_deref().map(without_credentials).into();
    /// Secrets of Standard Webhooks. Each one signs every request
    "webhook.secrets" => webhook.secrets,
        bounds = "`whsec_` and at least 24 bytes in base64";
    /// Events of clients that go to the backend
    "webhook.events" => webhook.events,
        bounds = "needs the application `push`";
    /// Time for the backend's response to one request. Also for a handler of presence
    "webhook.timeout" => webhook.timeout,
        bounds = "`100ms` to `10m`",
        is_valid = |config| (100..=600_000).contains(&config.webhook.timeout.as_millis());
    /// Requests for events of clients that this node has open at once
    "webhook.max_requests" => webhook.max_requests,
        bounds = "1 to 10000",
        is_valid = |config| (1..=10_000).contains(&config.webhook.max_requests);

    /// [Events that clients may send to each other](../guides/client-to-client-events.md). Empty: off
    "publish.events" => publish.events, bounds = "needs `publish.rooms`";
    /// Rooms whose members may publish, in all namespaces: names, and prefixes that end in `*`
    "publish.rooms" => publish.rooms;
    /// Keys of the sender's session that recipients get as `info`
    "publish.keys" => publish.keys;
    /// Events that one socket may publish in a second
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
