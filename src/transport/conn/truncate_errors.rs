//! Truncates the error messages in gRPC responses. gRPC sends these messages percent-encoded in headers, which are not
//! limited by HTTP/2 flow control or by `inflight_bytes.rs`. An error may quote the client's input, and the encoding
//! can triple its size. Without truncation, the whole encoded message would stay in memory until the client reads the
//! response.

use http_body::Frame;
use http_body_util::BodyExt as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Response};
use tower::util::MapResponse;

use super::limits::HEADERS_MAX_BYTES;
use vipd_model::{WORDS_MAX, truncate};

const MESSAGE: &str = "grpc-message";
const DETAILS: &str = "grpc-status-details-bin";

/// A layer that truncates the error message of every response.
#[derive(Clone, Copy, Debug)]
pub struct TruncateErrorsLayer;

impl<S> tower::Layer<S> for TruncateErrorsLayer {
    type Service = MapResponse<S, fn(Response<Body>) -> Response<Body>>;

    fn layer(&self, inner: S) -> Self::Service {
        MapResponse::new(inner, shorten)
    }
}

/// Truncates the gRPC status message in both the headers and the trailers. The status is in the headers if the request
/// fails immediately, and in the trailers if a stream fails later.
fn shorten(mut answer: Response<Body>) -> Response<Body> {
    truncate_status(answer.headers_mut());
    answer.map(|body| {
        Body::new(body.map_frame(|mut frame: Frame<_>| {
            if let Some(trailers) = frame.trailers_mut() {
                truncate_status(trailers);
            }
            frame
        }))
    })
}

fn truncate_status(headers: &mut HeaderMap) {
    let is_over = |key: &str, max: usize| headers.get(key).is_some_and(|value| value.len() > max);
    let has_long_message = is_over(MESSAGE, WORDS_MAX);
    if is_over(DETAILS, HEADERS_MAX_BYTES as usize) {
        headers.remove(DETAILS);
    }
    if has_long_message && let Some(status) = Status::from_header_map(headers) {
        let short = Status::new(status.code(), truncate(status.message())).into_http::<()>();
        if let Some(words) = short.headers().get(MESSAGE) {
            headers.insert(MESSAGE, words.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::StreamBody;
    use tonic::codegen::http::HeaderValue;

    use super::*;

    fn with_details(bytes: usize) -> HeaderMap {
        let details = HeaderValue::from_bytes(&vec![b'x'; bytes]).unwrap();
        HeaderMap::from_iter(
            [("grpc-status", HeaderValue::from(3)), (DETAILS, details)]
                .map(|(key, value)| (tonic::codegen::http::HeaderName::from_static(key), value)),
        )
    }

    #[tokio::test]
    async fn fault_66_oversized_details_are_dropped() {
        let most = HEADERS_MAX_BYTES as usize;
        for (bytes, stays) in [(most, true), (most + 1, false), (9 * 1024, false)] {
            let trailers = Frame::<bytes::Bytes>::trailers(with_details(bytes));
            let body = StreamBody::new(tokio_stream::once(Ok::<_, Status>(trailers)));
            let mut answer = Response::new(Body::new(body));
            *answer.headers_mut() = with_details(bytes);
            let mut short = shorten(answer);
            let trailers = short.body_mut().frame().await.unwrap().unwrap().into_trailers().unwrap();
            for headers in [short.headers(), &trailers] {
                assert_eq!(headers.contains_key(DETAILS), stays, "{bytes} bytes");
                assert_eq!(headers["grpc-status"], "3", "the status code is kept");
            }
        }
    }
}
