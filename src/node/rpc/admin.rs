//! The operators' gRPC service.

use tonic::{Request, Response, Status};

use super::admin_handler::AdminHandler;
use vipd_api::proto;
use vipd_api::proto::admin_server::{Admin, AdminServer};
use vipd_api::words::LOGIN_KEY;
use vipd_transport::tls::CallerPrincipal;

/// The maximum size of an operator's request. It can be small, because requests contain only names and numbers.
const REQUEST_MAX: usize = 64 * 1024;

/// Serves `vipd.v1.Admin`.
pub struct AdminService(AdminHandler);

/// Creates the gRPC service, with requests limited to `REQUEST_MAX` bytes.
pub fn service(handler: AdminHandler) -> AdminServer<AdminService> {
    AdminServer::new(AdminService(handler)).max_decoding_message_size(REQUEST_MAX)
}

impl AdminService {
    /// Returns a handler that acts on behalf of the caller of `request`, as identified by the port's authorization
    /// layer.
    fn handler<T>(&self, request: &Request<T>) -> AdminHandler {
        let login = request.metadata().get(LOGIN_KEY).and_then(|login| login.to_str().ok());
        self.0.on_behalf_of(request.extensions().get::<CallerPrincipal>(), login)
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn get_status(
        &self,
        request: Request<proto::StatusRequest>,
    ) -> Result<Response<proto::Status>, Status> {
        let proto::StatusRequest { local, shared } = request.into_inner();
        let status = if shared && !local { self.0.shared_status().await } else { self.0.status(local).await };
        Ok(Response::new(status?))
    }

    async fn transfer_leader(
        &self,
        request: Request<proto::TransferLeaderRequest>,
    ) -> Result<Response<proto::TransferLeaderResponse>, Status> {
        Ok(Response::new(self.handler(&request).transfer(request.into_inner()).await?))
    }

    async fn order(
        &self,
        request: Request<proto::OrderRequest>,
    ) -> Result<Response<proto::StandingOrders>, Status> {
        Ok(Response::new(self.handler(&request).order(request.into_inner()).await?))
    }

    async fn change_members(
        &self,
        request: Request<proto::MembersRequest>,
    ) -> Result<Response<proto::Members>, Status> {
        Ok(Response::new(self.handler(&request).members(request.into_inner()).await?))
    }

    async fn get_history(
        &self,
        request: Request<proto::HistoryRequest>,
    ) -> Result<Response<proto::History>, Status> {
        Ok(Response::new(self.0.history(request.into_inner().limit).await?))
    }

    async fn diagnose(
        &self,
        request: Request<proto::DiagnoseRequest>,
    ) -> Result<Response<proto::Diagnosis>, Status> {
        Ok(Response::new(self.handler(&request).diagnose().await?))
    }

    async fn find_connection(
        &self,
        request: Request<proto::Connection>,
    ) -> Result<Response<proto::ConnectionHolder>, Status> {
        Ok(Response::new(self.handler(&request).find_connection(request.into_inner()).await?))
    }

    async fn check_haproxy_files(
        &self,
        _: Request<proto::HaproxyFilesRequest>,
    ) -> Result<Response<proto::HaproxyFiles>, Status> {
        Ok(Response::new(self.0.haproxy_files().await?))
    }

    async fn get_iam_policies(
        &self,
        _: Request<proto::IamPoliciesRequest>,
    ) -> Result<Response<proto::IamPolicies>, Status> {
        Ok(Response::new(self.0.iam_policies().await?))
    }
}
