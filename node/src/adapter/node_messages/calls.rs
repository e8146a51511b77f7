//! Typed calls between the services of different nodes.
//!
//! A call travels as a server-side event, and its response as the ack. Both are JSON.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::questions::CallHandler;
use crate::adapter::cluster::Cluster;
use crate::adapter::peers::Question;
use crate::protocol::socketio::Payload;
use crate::state::{Namespace, NodeId};

/// Declares a call. Its names and the JSON of both types are a format between releases.
pub(crate) struct NodeCall<Request, Response> {
    namespace: &'static str,
    event: &'static str,
    types: PhantomData<fn(Request) -> Response>,
}

/// The messages complete a sentence that begins with the node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallFailure {
    #[error("is down or unreachable")]
    Unreachable,
    /// Also if the node has no handler, or cannot read the request.
    #[error("does not respond")]
    NoResponse,
}

impl<Request: Serialize + DeserializeOwned, Response> NodeCall<Request, Response> {
    /// Begin a new `namespace` with a comma: no application has such a namespace, so a node without
    /// the handler says so at once.
    pub(crate) const fn new(namespace: &'static str, event: &'static str) -> Self {
        Self { namespace, event, types: PhantomData }
    }

    /// A tuple is several arguments.
    fn encode(&self, request: &Request) -> Payload {
        let request = json!(request);
        let text = request.to_string();
        let arguments = if request.is_array() { &text[1..text.len() - 1] } else { &text };
        Payload::event(self.event, arguments, Vec::new())
    }

    fn decode(question: &Payload) -> Option<Request> {
        let arguments = question.args().text();
        let as_tuple = |_| serde_json::from_str(&format!("[{arguments}]"));
        serde_json::from_str(arguments).or_else(as_tuple).ok()
    }
}

impl Cluster {
    /// Lets `respond` handle a call for as long as `service` exists.
    pub(crate) fn register<Service, Request, Response, Responded>(
        &self,
        call: &NodeCall<Request, Response>,
        service: &Arc<Service>,
        respond: impl Fn(Arc<Service>, Request) -> Responded + Send + Sync + 'static,
    ) where
        Service: Send + Sync + 'static,
        Request: Serialize + DeserializeOwned,
        Response: Serialize,
        Responded: Future<Output = Response> + Send + 'static,
    {
        let service = Arc::downgrade(service);
        let start = move |question: &Payload| {
            let request = NodeCall::<Request, Response>::decode(question)?;
            let responding = respond(service.upgrade()?, request);
            Some(responding.map(|response| as_ack(&json!(response))).boxed())
        };
        let NodeCall { namespace, event, .. } = *call;
        self.call_handlers.add(CallHandler { namespace, event, start: Box::new(start) });
    }

    /// Calls a node, which may be this one. `timeout` applies only to other nodes.
    pub(crate) async fn call<Request, Response>(
        self: &Arc<Self>,
        call: &NodeCall<Request, Response>,
        node: NodeId,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, CallFailure>
    where
        Request: Serialize + DeserializeOwned,
        Response: DeserializeOwned,
    {
        let question = call.encode(request);
        let response = if node == self.raft.node_id() {
            let responding = self.call_handlers.start(call.namespace, &question);
            Some(responding.ok_or(CallFailure::NoResponse)?.await)
        } else {
            if !self.is_connected_to(node) {
                return Err(CallFailure::Unreachable);
            }
            let questions = vec![(node, Question::ServerEvent(question))];
            let asked = self.ask_nodes(&Namespace::from_static(call.namespace), questions);
            asked.answers(timeout).await.answers.pop()
        };
        let response = response.and_then(|it| serde_json::from_str(it.elements().text()).ok());
        response.ok_or(CallFailure::NoResponse)
    }
}

fn as_ack(response: &Value) -> Payload {
    Payload::ack(&response.to_string(), Vec::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_have_the_form_of_released_nodes() {
        type Pair = NodeCall<(String, u64), bool>;
        let pair = ("id".to_owned(), u64::MAX);
        let question = Pair::new("/", "earlier").encode(&pair);
        assert_eq!(question.json, r#"["earlier","id",18446744073709551615]"#);
        assert_eq!(Pair::decode(&question), Some(pair));

        type Single = NodeCall<Value, bool>;
        for request in [json!("load"), json!({"follow": null})] {
            let question = Single::new(",call", "call").encode(&request);
            assert_eq!(question.json, format!(r#"["call",{request}]"#));
            assert_eq!(Single::decode(&question), Some(request));
            assert_eq!(Pair::decode(&question), None);
        }
    }
}
