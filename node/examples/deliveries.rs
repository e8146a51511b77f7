//! A delivery tracker for several tenants, with typed events, a periodic task, an HTTP route that
//! checks tokens, and tests on three nodes.
//!
//! It needs `auth.namespaces = ["*"]` and `auth.secrets`. Each token has its tenant in the session.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::get;
use flotilla::Program;
use flotilla::extractors::{Rejection, State};
use flotilla::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Scan {
    parcel: String,
    position: [f64; 2],
}

/// The ack is the number of scans that the parcel has.
const SCAN: TypedEvent<Scan, usize> = TypedEvent::new("scan");
const SCANNED: TypedEvent<Scan> = TypedEvent::new("scanned");
const TOTAL: TypedEvent<usize> = TypedEvent::new("total");

/// Stands in for a database that all nodes share. It has the scans of each tenant.
#[derive(Clone, Default)]
struct Database(Arc<Mutex<BTreeMap<String, Vec<Scan>>>>);

impl Database {
    fn with<R>(&self, query: impl FnOnce(&mut BTreeMap<String, Vec<Scan>>) -> R) -> R {
        query(&mut self.0.lock().expect("no query panics"))
    }

    fn count(&self, tenant: &str, parcel: &str) -> usize {
        self.with(|all| {
            all.get(tenant).into_iter().flatten().filter(|it| it.parcel == parcel).count()
        })
    }
}

enum ScanError {
    NoParcel,
    Emit(EmitError),
}

impl From<ScanError> for Rejection {
    fn from(error: ScanError) -> Self {
        match error {
            ScanError::NoParcel => Self::new("a scan needs a parcel"),
            ScanError::Emit(error) => error.into(),
        }
    }
}

fn register(io: &Io, database: Database) -> anyhow::Result<()> {
    io.set_state(database);
    io.of_pattern("^/tenant-")?.guard(require_member).on_typed(SCAN, scan);
    io.run_periodically("totals", Duration::from_secs(1), send_totals);
    io.on_socket_gone(async |socket| {
        let database = Io::current().state::<Database>();
        let scans = database.with(|all| all.get(&*socket.namespace).map_or(0, Vec::len));
        tracing::info!(tenant = &*socket.namespace, scans, "a courier is gone");
    });
    Ok(())
}

async fn require_member(socket: Socket, session: Session) -> Result<(), Rejection> {
    let is_member = session.get().get("tenant").is_some_and(|it| it == socket.namespace_name());
    if is_member { Ok(()) } else { Err(Rejection::new("not a member")) }
}

async fn scan(
    State(database): State<Database>,
    tenant: NamespaceHandle,
    Data(scan): Data<Scan>,
) -> Result<usize, ScanError> {
    if scan.parcel.is_empty() {
        return Err(ScanError::NoParcel);
    }
    database.with(|all| {
        let scans = all.entry(tenant.name().to_owned()).or_default();
        // A client sends a scan again after a temporary failure.
        if !scans.contains(&scan) {
            scans.push(scan.clone());
        }
    });
    tenant.emit(SCANNED, &scan).await.map_err(ScanError::Emit)?;
    Ok(database.count(tenant.name(), &scan.parcel))
}

async fn send_totals(io: Io, State(database): State<Database>) -> anyhow::Result<()> {
    for (tenant, scans) in database.with(|all| all.clone()) {
        io.of(&tenant).emit(TOTAL, scans.len()).await?;
    }
    Ok(())
}

async fn count_scans(
    axum::extract::State(io): axum::extract::State<Io>,
    Path(parcel): Path<String>,
    headers: HeaderMap,
) -> Result<String, StatusCode> {
    let header = headers.get("authorization").and_then(|value| value.to_str().ok());
    let token = io.verify_token(header.unwrap_or_default()).await.map_err(|error| {
        let is_temporary = error.kind().is_temporary();
        if is_temporary { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::UNAUTHORIZED }
    })?;
    let tenant = token.session.get("tenant").and_then(|tenant| tenant.as_str());
    Ok(io.state::<Database>().count(tenant.ok_or(StatusCode::FORBIDDEN)?, &parcel).to_string())
}

fn routes(io: &Io) -> Router {
    Router::new().route("/scans/{parcel}", get(count_scans)).with_state(io.clone())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let config = Program::new().parse();
    let listener = flotilla::net::listen(config.base.listen.address)?;
    let node = Node::try_embed(config, |io| register(io, Database::default())).await?;
    let app = routes(node.io()).layer(node.layer());
    Ok(node.run_with(|drained| axum::serve(listener, app).with_graceful_shutdown(drained)).await?)
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use flotilla::testing::{TestCluster, TestError};
    use serde_json::json;
    use tower::ServiceExt as _;

    use super::*;

    fn settings(config: &mut FullConfig) {
        config.auth.namespaces = vec!["*".to_owned()];
        config.auth.secrets = vec!["qTd1xVb7cKm4Zr9LwYf2Hs6NpGu8Ja3E".to_owned().into()];
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn scans_survive_a_stopped_node_and_only_members_see_them() -> anyhow::Result<()> {
        let data = tempfile::tempdir()?;
        let database = Database::default();
        let mut cluster = TestCluster::start_with(data.path(), settings, |io| {
            io.of_recoverable("/tenant-1", RecoveryConfig::default());
            register(io, database.clone())
        })
        .await?;
        let sign = |user: &str, tenant: &str| {
            cluster.io(1).sign_token(json!({"sub": user, "session": {"tenant": tenant}}))
        };
        let (ann, bob) = (sign("ann", "/tenant-1")?, sign("bob", "/tenant-1")?);
        let eve = sign("eve", "/tenant-2")?;
        let client = |node, token: &str| {
            cluster.client(node).namespace("/tenant-1").auth(json!({"token": token})).connect()
        };
        assert!(matches!(client(2, &eve).await, Err(TestError::Rejected(_))));
        let mut viewer = client(0, &ann).await?;
        let mut courier = client(1, &bob).await?;

        // The oldest node also runs the periodic task.
        cluster.stop(0).await?;
        let scan = Scan { parcel: "p1".to_owned(), position: [52.5, 13.4] };
        assert_eq!(courier.ask_typed(SCAN, &scan).await?, 1);
        viewer.reconnect(cluster.address(2)).await?;
        assert!(viewer.recovered());
        assert_eq!(viewer.wait_for(SCANNED).await?, scan);
        assert_eq!(viewer.wait_for(TOTAL).await?, 1);
        let refused = courier.ask_typed(SCAN, Scan { parcel: String::new(), ..scan }).await;
        assert!(matches!(refused, Err(TestError::ErrorAck { .. })), "{refused:?}");

        let status = async |token: &str| -> anyhow::Result<StatusCode> {
            let request =
                Request::get("/scans/p1").header("authorization", format!("Bearer {token}"));
            Ok(routes(cluster.io(2)).oneshot(request.body(Body::empty())?).await?.status())
        };
        assert_eq!(status(&ann).await?, StatusCode::OK);
        assert_eq!(status("forged").await?, StatusCode::UNAUTHORIZED);
        cluster.io(2).revoke_tokens("ann").await?;
        assert_eq!(status(&ann).await?, StatusCode::UNAUTHORIZED);
        Ok(())
    }
}
