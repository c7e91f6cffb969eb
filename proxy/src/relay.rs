//! Forwards bytes in both directions through fixed buffers. A slow receiver slows the sender down.

use crate::backend::Backend;
use crate::frames::Frames;
use crate::lock;
use crate::pooling::Watch;
use crate::stream::{self, Client};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};

/// The most that one TLS record holds.
const BUFFER_BYTES: usize = 16 << 10;

pub struct Relay {
    /// What the client has sent and no backend has got yet.
    request: Vec<u8>,
    requests: Frames,
    /// When the client last sent anything but Terminate.
    pub last_use: Instant,
}

pub enum End {
    Closed,
    /// The session must leave the pool for this reason. The next run sends the statement that needs it.
    Obstacle(&'static str),
}

impl Relay {
    pub fn new() -> Relay {
        Relay { request: Vec::with_capacity(BUFFER_BYTES), requests: Frames::default(), last_use: Instant::now() }
    }

    /// `watch` is for a session that may have to leave the pool.
    pub async fn run(&mut self, client: &mut Client, backend: &mut Backend, watch: Option<&Mutex<Watch>>) -> End {
        let (mut from_client, mut to_client) = tokio::io::split(client);
        // The login may have read ahead.
        let early = backend.socket.buffer().to_vec();
        backend.socket.consume(early.len());
        let (mut from_backend, mut to_backend) = backend.socket.get_mut().split();
        let is_answering = AtomicBool::new(false);

        let requests = async {
            while !self.request.is_empty() || from_client.read_buf(&mut self.request).await.is_ok_and(|bytes| bytes > 0) {
                let can_leave = self.requests.is_between_messages() && !is_answering.load(Relaxed);
                if let Some(reason) = watch.filter(|_| can_leave).and_then(|watch| lock(watch).obstacle(&self.request)) {
                    return End::Obstacle(reason);
                }
                self.note_request(watch);
                if to_backend.write_all(&self.request).await.is_err() {
                    // The backend's last words say why it has gone, and the other direction ends after them.
                    std::future::pending::<()>().await;
                }
                self.request.clear();
            }
            End::Closed
        };
        let answers = async {
            let mut answer = early;
            answer.reserve_exact(BUFFER_BYTES);
            while !answer.is_empty() || from_backend.read_buf(&mut answer).await.is_ok_and(|bytes| bytes > 0) {
                is_answering.store(true, Relaxed);
                if stream::send(&mut to_client, &answer).await.is_err() {
                    break;
                }
                is_answering.store(false, Relaxed);
                if let Some(watch) = watch {
                    lock(watch).received(&answer);
                }
                answer.clear();
            }
            End::Closed
        };
        tokio::select! {
            end = requests => end,
            end = answers => end,
        }
    }

    fn note_request(&mut self, watch: Option<&Mutex<Watch>>) {
        let (mut watch, mut is_use) = (watch.map(lock), false);
        self.requests.feed(&self.request, |tag, _| {
            is_use |= tag != b'X';
            if let Some(watch) = &mut watch {
                watch.sent(tag);
            }
        });
        if is_use {
            self.last_use = Instant::now();
        }
    }
}
