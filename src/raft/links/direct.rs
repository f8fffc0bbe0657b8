//! Calls between virtual members. The simulated network passes messages without serializing them, because HTTP and gRPC
//! framing would take most of the simulation's time. A [`SimulatedPeerPort`] can still pass each message through the production
//! codec.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use prost::Message as _;
use tonic::Status;

use super::MESSAGE_MAX;
use crate::{PeerService, StartingConsensus};
use vipd_api::proto;
use vipd_api::proto::peer_client::PeerClient;
use vipd_api::proto::peer_server::{Peer as _, PeerServer};
use vipd_transport::tls::CallerPrincipal;

/// The simulated transport to one address. It delivers a request and returns the response.
pub trait SimulatedPeerTransport: Send + Sync + 'static {
    fn exchange(self: Arc<Self>, request: Request) -> BoxFuture<'static, Result<Response, Status>>;
}

/// The simulation's replacement for [`PeerClient`], with the same methods.
#[derive(Clone)]
pub struct SimulatedPeerClient(pub Arc<dyn SimulatedPeerTransport>);

/// The peer port of a virtual member.
pub struct SimulatedPeerPort {
    service: PeerService,
    /// `service` wrapped in a gRPC server. If set, each message is encoded and decoded as in production.
    server: Option<PeerServer<PeerService>>,
}

impl SimulatedPeerPort {
    /// Creates a port that passes each message directly to the service, without encoding it.
    pub fn without_codec<S>(starting: &StartingConsensus<S>) -> Self {
        Self { service: PeerService(Arc::clone(&starting.shared)), server: None }
    }

    /// Makes this port pass all messages through `server`, so that they are encoded and decoded as in production.
    pub fn with_codec(self, server: PeerServer<PeerService>) -> Self {
        Self { server: Some(server), ..self }
    }

    fn grpc_client(&self) -> Option<PeerClient<PeerServer<PeerService>>> {
        let client = PeerClient::new(self.server.clone()?);
        Some(client.max_decoding_message_size(MESSAGE_MAX).max_encoding_message_size(MESSAGE_MAX))
    }
}

macro_rules! methods {
    ($($variant:ident: $method:ident($request:ident) -> $response:ident;)*) => {
        #[derive(Clone, Debug)]
        pub enum Request {
            $($variant(Box<proto::$request>),)*
        }

        #[derive(Clone, Debug)]
        pub enum Response {
            $($variant(Box<proto::$response>),)*
        }

        impl Request {
            pub fn method(&self) -> &'static str {
                match self {
                    $(Self::$variant(_) => stringify!($variant),)*
                }
            }

            pub fn to_bytes(&self) -> Vec<u8> {
                match self {
                    $(Self::$variant(message) => message.encode_to_vec(),)*
                }
            }
        }

        impl Response {
            pub fn to_bytes(&self) -> Vec<u8> {
                match self {
                    $(Self::$variant(message) => message.encode_to_vec(),)*
                }
            }
        }

        impl SimulatedPeerClient {
            $(pub async fn $method(
                &mut self,
                request: proto::$request,
            ) -> Result<tonic::Response<proto::$response>, Status> {
                match Arc::clone(&self.0).exchange(Request::$variant(Box::new(request))).await? {
                    Response::$variant(response) => Ok(tonic::Response::new(*response)),
                    _ => Err(Status::internal("the response belongs to another method")),
                }
            })*
        }

        impl SimulatedPeerPort {
            /// Answers a request from `sender`.
            pub async fn serve(&self, sender: CallerPrincipal, request: Request) -> Result<Response, Status> {
                match request {
                    $(Request::$variant(message) => {
                        let response = {
                            let mut request = tonic::Request::new(*message);
                            request.extensions_mut().insert(sender);
                            match self.grpc_client() {
                                Some(mut client) => Box::pin(async move { client.$method(request).await }),
                                None => self.service.$method(request),
                            }
                        };
                        Ok(Response::$variant(Box::new(response.await?.into_inner())))
                    })*
                }
            }
        }
    };
}

methods! {
    Hello: hello(HelloRequest) -> HelloResponse;
    Form: form(FormRequest) -> FormResponse;
    Join: join(JoinRequest) -> JoinResponse;
    Append: append(AppendRequest) -> AppendResponse;
    Vote: vote(VoteRequest) -> VoteResponse;
    PreVote: pre_vote(VoteRequest) -> VoteResponse;
    Snapshot: snapshot(SnapshotRequest) -> SnapshotResponse;
    Transfer: transfer(TransferRequest) -> TransferResponse;
    Report: report(ReportRequest) -> ReportResponse;
    Forward: forward(ForwardRequest) -> ForwardResponse;
}
