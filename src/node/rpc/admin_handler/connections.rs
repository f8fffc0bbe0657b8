//! Finds the member that has a client's connection, so that `vipctl drill` moves its own connections.

use std::net::SocketAddr;

use super::{AdminFailure, AdminHandler, DriverQuery};
use vipd_api::proto::{Connection, ConnectionHolder};
use vipd_api::words::AdminFailureKind;
use vipd_model::truncate;
use vipd_raft::{DelegatedCommand, DelegatedResponse};

impl AdminHandler {
    /// Asks every member.
    pub async fn find_connection(&self, connection: Connection) -> Result<ConnectionHolder, AdminFailure> {
        let own = self.find_own_connection(&connection).await?;
        let consensus = self.consensus.borrow().clone();
        let (None, Some(consensus)) = (&own.member, consensus) else { return Ok(own) };
        let answers = self.ask_others(&consensus, DelegatedCommand::FindConnection(connection)).await;
        let member = answers.into_iter().find_map(|answer| match answer {
            DelegatedResponse::ConnectionHolder(holder) => holder.member,
            _ => None,
        });
        Ok(ConnectionHolder { member })
    }

    pub(super) async fn find_own_connection(
        &self,
        connection: &Connection,
    ) -> Result<ConnectionHolder, AdminFailure> {
        let client = parse_address(&connection.client)?;
        let service = parse_address(&connection.service)?;
        let me = self.query_driver(DriverQuery::Status).await?.seen_by;
        let is_here = vipd_net::ports::is_connected(client, service).await.map_err(|error| {
            AdminFailure::new(
                AdminFailureKind::Failed,
                format!("{me} cannot list its sockets: {error}"),
                "vipctl doctor says more",
            )
        })?;
        Ok(ConnectionHolder { member: is_here.then_some(me) })
    }
}

fn parse_address(text: &str) -> Result<SocketAddr, AdminFailure> {
    text.parse().map_err(|_| {
        let cause = format!("\"{}\" is not the end of a TCP connection", truncate(text));
        AdminFailure::new(AdminFailureKind::Usage, cause, "write it as IP:PORT")
    })
}
