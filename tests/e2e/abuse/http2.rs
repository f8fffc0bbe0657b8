//! A minimal HTTP/2 client (RFC 9113). It builds its frames itself, so that they can be invalid.

use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use super::wire::{Way, Wire, short_on_time};

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
/// Sets SETTINGS_INITIAL_WINDOW_SIZE to 0, so that the server cannot send the body of any response.
pub const NO_WINDOW: [u8; 6] = [0, 4, 0, 0, 0, 0];
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;

pub const END_STREAM: u8 = 1;
pub const END_HEADERS: u8 = 4;

/// The initial flow-control window, which applies until the server changes it (section 6.9.2).
const FIRST_WINDOW: i64 = 65_535;

/// The client sends a WINDOW_UPDATE after it has received this many bytes of responses.
const WINDOW_UPDATE_BYTES: u32 = 16 * 1024;

/// One connection.
pub struct Http2 {
    stream: Wire,
    received: Vec<u8>,
    /// The bytes of responses that were received since the last WINDOW_UPDATE.
    taken: u32,
    /// `window` is the connection's remaining send window, and `first` is the initial window of a new stream.
    pub window: i64,
    pub first: i64,
    /// The window increments that the server has granted, by stream. The caller drains this list.
    pub granted: Vec<(u32, i64)>,
    /// Streams that the server has ended.
    pub ended: Vec<u32>,
    /// The last stream that the server has processed, according to its GOAWAY frame (section 6.8).
    last: Option<u32>,
    pub gone: bool,
}

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let head = [length[1], length[2], length[3], kind, flags];
    [&head[..], &stream.to_be_bytes(), payload].concat()
}

/// Encodes the headers of a gRPC request in HPACK, without a dynamic table (RFC 7541).
pub fn headers(path: &str, content_length: Option<u64>) -> Vec<u8> {
    let literal =
        |name: &[u8], value: &str| [name, &[u8::try_from(value.len()).unwrap()], value.as_bytes()].concat();
    // :method POST, :scheme http, :path, :authority, content-type, te
    let mut block = vec![0x83, 0x86];
    block.extend(literal(&[0x04], path));
    block.extend(literal(&[0x01], "vipd"));
    block.extend(literal(&[0x0f, 0x10], "application/grpc"));
    block.extend(literal(&[0x00, 2, b't', b'e'], "trailers"));
    if let Some(length) = content_length {
        block.extend(literal(&[0x0f, 0x0d], &length.to_string()));
    }
    block
}

impl Http2 {
    /// Connects, and waits 50 ms for the server's settings. Returns `None` if the connection is refused or closed.
    pub fn open(way: &Way) -> Option<Self> {
        let mut this = Self::knock(way, &[])?;
        this.look(Duration::from_millis(50));
        (!this.gone).then_some(this)
    }

    /// Connects and sends `settings`, without waiting for the server.
    pub fn knock(way: &Way, settings: &[u8]) -> Option<Self> {
        let stream = way.open()?;
        let (received, granted, ended) = Default::default();
        let (window, first) = (FIRST_WINDOW, FIRST_WINDOW);
        let (last, gone) = (None, false);
        let mut this = Self { stream, received, taken: 0, window, first, granted, ended, last, gone };
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".as_slice();
        this.send(&[preface, &frame(SETTINGS, 0, 0, settings)].concat());
        (!this.gone).then_some(this)
    }

    pub fn send(&mut self, bytes: &[u8]) {
        self.gone |= self.stream.write_all(bytes).is_err();
    }

    /// Returns how many streams below `next` the server has processed: those that it has ended, or all up to the last
    /// stream of its GOAWAY frame. The result is valid only if the caller has not cleared `ended`.
    pub fn met(&self, next: u32) -> u64 {
        let taken_in = self.last.filter(|last| *last < next).map_or(0, |last| last.div_ceil(2));
        u64::from(taken_in).max(u64::try_from(self.ended.len()).unwrap())
    }

    /// Reads the server's frames for `patience`. If that is zero, reads only what has already arrived.
    pub fn look(&mut self, patience: Duration) {
        let end = Instant::now() + patience;
        let mut chunk = [0; 16 * 1024];
        loop {
            self.stream.set_patience(end.saturating_duration_since(Instant::now()));
            match self.stream.read(&mut chunk) {
                Ok(0) => self.gone = true,
                Ok(n) => self.received.extend_from_slice(&chunk[..n]),
                Err(error) if short_on_time(&error) => {}
                Err(_) => self.gone = true,
            }
            while self.take_frame() {}
            if self.gone || Instant::now() >= end {
                return;
            }
        }
    }

    fn take_frame(&mut self) -> bool {
        let Some(head) = self.received.first_chunk::<9>().copied() else { return false };
        let length = usize::try_from(u32::from_be_bytes([0, head[0], head[1], head[2]])).unwrap();
        if self.received.len() < 9 + length {
            return false;
        }
        let payload: Vec<u8> = self.received.drain(..9 + length).skip(9).collect();
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]) & 0x7fff_ffff;
        let number = |at: usize| {
            let four = payload.get(at..at + 4).unwrap_or(&[0; 4]);
            i64::from(u32::from_be_bytes(four.try_into().unwrap()) & 0x7fff_ffff)
        };
        match head[3] {
            DATA => {
                self.taken += u32::try_from(length).unwrap();
                if self.taken >= WINDOW_UPDATE_BYTES {
                    let update = frame(WINDOW_UPDATE, 0, 0, &self.taken.to_be_bytes());
                    self.taken = 0;
                    self.send(&update);
                }
                if head[4] & END_STREAM != 0 {
                    self.ended.push(stream);
                }
            }
            SETTINGS if head[4] & 1 == 0 => {
                for at in (0..payload.len()).step_by(6) {
                    // SETTINGS_INITIAL_WINDOW_SIZE
                    if payload[at..at + 2] == [0, 4] {
                        self.first = number(at + 2);
                    }
                }
                self.send(&frame(SETTINGS, 1, 0, &[]));
            }
            PING if head[4] & 1 == 0 => self.send(&frame(PING, 1, 0, &payload)),
            WINDOW_UPDATE if stream == 0 => self.window += number(0),
            WINDOW_UPDATE => self.granted.push((stream, number(0))),
            RST_STREAM => self.ended.push(stream),
            HEADERS if head[4] & 1 == 1 => self.ended.push(stream),
            GOAWAY => {
                self.last = u32::try_from(number(0)).ok();
                self.gone = true;
            }
            _ => {}
        }
        true
    }
}
