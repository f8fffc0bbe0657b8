//! Finds the member that has a client's connection, so that `vipctl drill` moves its own connections.

use std::net::SocketAddr;

use futures_util::future::join_all;

use super::{AdminHandler, EXAMINATION_TIMEOUT, Failure, Query};
use vipd_api::proto::{Connection, ConnectionHolder};
use vipd_api::words::FailureKind;
use vipd_model::{Name, truncate};
use vipd_raft::{Answer, Consensus, Verb};

impl AdminHandler {
    /// Asks every member.
    pub async fn find_connection(&self, connection: Connection) -> Result<ConnectionHolder, Failure> {
        let own = self.find_own_connection(&connection).await?;
        let consensus = self.consensus.borrow().clone();
        let (None, Some(consensus)) = (&own.member, consensus) else { return Ok(own) };
        let others = consensus.others();
        let answers =
            join_all(others.iter().map(|name| self.ask_member(&consensus, name, &connection))).await;
        Ok(ConnectionHolder { member: answers.into_iter().flatten().next() })
    }

    async fn ask_member(
        &self,
        consensus: &Consensus,
        name: &Name,
        connection: &Connection,
    ) -> Option<String> {
        match consensus
            .ask(name, Verb::FindConnection(connection.clone()), &self.who, EXAMINATION_TIMEOUT)
            .await
        {
            Ok(Answer::ConnectionHolder(holder)) => holder.member,
            Ok(_) | Err(_) => None,
        }
    }

    pub(super) async fn find_own_connection(
        &self,
        connection: &Connection,
    ) -> Result<ConnectionHolder, Failure> {
        let (client, service) = (address(&connection.client)?, address(&connection.service)?);
        let me = self.ask(Query::Status).await?.seen_by;
        let is_here = vipd_net::ports::is_connected(client, service).await.map_err(|error| {
            Failure::new(
                FailureKind::Failed,
                format!("{me} cannot list its sockets: {error}"),
                "vipctl doctor says more",
            )
        })?;
        Ok(ConnectionHolder { member: is_here.then_some(me) })
    }
}

fn address(text: &str) -> Result<SocketAddr, Failure> {
    text.parse().map_err(|_| {
        let cause = format!("\"{}\" is not the end of a TCP connection", truncate(text));
        Failure::new(FailureKind::Usage, cause, "write it as IP:PORT")
    })
}
