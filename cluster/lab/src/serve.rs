//! An HTTP server that, like EC2, executes a complete request even if the client has already disconnected.
//!
//! hyper drops a request that it reads together with the end of the connection, unless half-closed connections are
//! allowed. axum's own `serve` cannot allow them.

use std::time::Duration;

use axum::extract::ConnectInfo;
use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// The pause after a failed accept. The cause is usually a temporary lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The default is plain HTTP, on connections that only the client closes.
#[derive(Clone, Default)]
pub struct Options {
    pub tls: Option<TlsAcceptor>,
    /// The server closes a connection that has been idle for this long.
    pub idle_timeout: Option<Duration>,
}

/// Serves until the future is dropped. Handlers get the client's address as `ConnectInfo<SocketAddr>`.
pub async fn http(listener: TcpListener, options: Options, router: Router) {
    loop {
        let (stream, source) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                eprintln!("http: {error}");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let _ = stream.set_nodelay(true);
        let service = TowerToHyperService::new(router.clone().layer(Extension(ConnectInfo(source))));
        let Options { tls, idle_timeout } = options.clone();
        tokio::spawn(async move {
            let mut http = http1::Builder::new();
            http.half_close(true).timer(TokioTimer::new()).header_read_timeout(idle_timeout);
            // Ignore the error, because a broken connection affects only its client.
            let _ = match tls {
                None => http.serve_connection(TokioIo::new(stream), service).await,
                Some(tls) => match tls.accept(stream).await {
                    Ok(stream) => http.serve_connection(TokioIo::new(stream), service).await,
                    Err(error) => return eprintln!("https: {source}: {error}"),
                },
            };
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::body::Bytes;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn an_idle_connection_is_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: ec2\r\n\r\n").await.unwrap();
        let options = Options { tls: None, idle_timeout: Some(Duration::from_millis(100)) };
        tokio::spawn(http(listener, options, Router::new()));
        let mut answer = String::new();
        let closed = stream.read_to_string(&mut answer);
        tokio::time::timeout(Duration::from_secs(10), closed).await.unwrap().unwrap();
        assert!(answer.starts_with("HTTP/1.1 404"), "{answer}");
    }

    #[tokio::test]
    async fn a_complete_request_survives_a_disconnect() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        stream.write_all(b"POST / HTTP/1.1\r\nHost: ec2\r\nContent-Length: 5\r\n\r\nwhole").await.unwrap();
        drop(stream);
        // The server starts only now, so it reads the request together with the end of the connection.
        let read = Arc::new(AtomicUsize::new(0));
        let counter = read.clone();
        let router = Router::new().fallback(move |body: Bytes| async move {
            counter.fetch_add(body.len(), Ordering::SeqCst);
        });
        tokio::spawn(http(listener, Options::default(), router));
        let carried_out = async {
            while read.load(Ordering::SeqCst) < 5 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), carried_out).await.unwrap();
    }
}
