//! Takes the steps of a backup at one node, and reads ahead so that a distant node's link stays busy.

use std::collections::VecDeque;
use std::time::Instant;

use raftcache::client::{Client, Error};
use raftcache::replica::group::TransferWindow;
use raftcache::request::{BackupChunk, BackupStep, Reply, Request};

/// A read whose reply the caller hasn't taken.
struct Read {
    offset: u64,
    sent_at: Instant,
    /// The bytes that were in flight, with this chunk.
    in_flight_bytes: u64,
}

/// What the first chunk has shown.
struct Layout {
    size_bytes: u64,
    chunk_bytes: u64,
    window: TransferWindow,
}

/// The reads of one backup.
#[derive(Default)]
pub struct Reads {
    /// `None` before the first chunk.
    layout: Option<Layout>,
    ahead: VecDeque<Read>,
    /// The replies to the first of these, if they were received for the sake of a later step.
    replies: VecDeque<Result<Reply, Error>>,
}

impl Reads {
    /// Takes a step behind the reads in flight.
    pub async fn step(&mut self, client: &mut Client, step: BackupStep) -> Result<Reply, Error> {
        self.receive_all(client).await;
        client.send(&Request::Backup(step)).await?;
        client.receive().await
    }

    async fn receive_all(&mut self, client: &mut Client) {
        while self.replies.len() < self.ahead.len() {
            self.replies.push_back(client.receive().await);
        }
    }

    /// Returns the chunk at `offset`, which has to follow the last one. `None` if the caller has to
    /// ask again.
    pub async fn next(
        &mut self,
        client: &mut Client,
        offset: u64,
    ) -> Result<Option<BackupChunk>, Error> {
        self.fill_window(client, offset).await?;
        let read = self.ahead.pop_front().expect("a window has at least one read");
        let reply = match self.replies.pop_front() {
            Some(reply) => reply,
            None => client.receive().await,
        };

        match reply {
            Ok(Reply::Backup(chunk)) if chunk.size_bytes > 0 && read.offset == offset => {
                self.note_chunk(&read, &chunk);
                return Ok(Some(*chunk));
            }
            Err(error) => return Err(error),
            Ok(_) => {}
        }

        self.receive_all(client).await;
        self.ahead.clear();
        self.replies.clear();
        Ok(None)
    }

    async fn fill_window(&mut self, client: &mut Client, wanted: u64) -> Result<(), Error> {
        let chunk_bytes = self.layout.as_ref().map_or(0, |layout| layout.chunk_bytes);
        loop {
            let in_flight_bytes = self.ahead.len() as u64 * chunk_bytes;
            let offset = wanted + in_flight_bytes;
            let has_room = self.layout.as_ref().is_some_and(|layout| {
                offset < layout.size_bytes && layout.window.has_room(in_flight_bytes)
            });
            if !has_room && !self.ahead.is_empty() {
                return Ok(());
            }

            client.send(&Request::Backup(BackupStep::Read(offset))).await?;
            let in_flight_bytes = in_flight_bytes + chunk_bytes;
            self.ahead.push_back(Read { offset, sent_at: Instant::now(), in_flight_bytes });
        }
    }

    fn note_chunk(&mut self, read: &Read, chunk: &BackupChunk) {
        if read.offset == 0 {
            let chunk_bytes = chunk.bytes.len() as u64;
            let window = TransferWindow::new(chunk_bytes);
            self.layout = Some(Layout { size_bytes: chunk.size_bytes, chunk_bytes, window });
        }
        if let Some(layout) = &mut self.layout {
            layout.window.on_reply(read.in_flight_bytes, read.sent_at.elapsed());
        }
    }
}
