//! The encryption of one connection: bytes in and bytes out, without a socket.

use std::io::{self, BufRead, ErrorKind, Write};

use bytes::BufMut;
use rustls::pki_types::CertificateDer;

use super::verify::reason;

/// The size of the header of a record. Its last two bytes are the length of the rest.
const HEADER_BYTES: usize = 5;

/// One end of a TLS connection. After the handshake, it keeps only an incomplete record between
/// calls, so the caller's limits on its own buffers also limit this memory.
#[derive(Debug)]
pub struct Session {
    connection: Box<rustls::Connection>,
    has_peer_closed: bool,
    record: PartialRecord,
}

/// The record that is being received.
#[derive(Debug, Default)]
struct PartialRecord {
    /// The bytes that have arrived, including those of the header; 0 between two records.
    arrived: usize,
    /// The length in its header, once that is complete.
    length: u16,
}

impl Session {
    /// Wraps a new connection of a client or a server.
    pub fn new(connection: impl Into<rustls::Connection>) -> Self {
        let mut connection = Box::new(connection.into());
        connection.set_buffer_limit(None);
        Self { connection, has_peer_closed: false, record: PartialRecord::default() }
    }

    /// Whether the handshake is incomplete.
    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether a server has made its key exchange and its signature, which are most of its work.
    pub fn has_answered_hello(&self) -> bool {
        self.connection.handshake_kind().is_some()
    }

    /// Whether the other side has announced that it will send no more.
    pub fn has_peer_closed(&self) -> bool {
        self.has_peer_closed
    }

    /// The chain that the other side has shown, with its own certificate first. It may be empty.
    pub(super) fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }

    /// Whether the received bytes end inside a record.
    pub(crate) fn has_partial_record(&self) -> bool {
        self.record.arrived > 0
    }

    /// The received bytes of an incomplete record. A later call of [`Self::decrypt`] returns its data.
    pub(crate) fn partial_record_bytes(&self) -> usize {
        self.record.arrived
    }

    /// Follows the boundaries of the records, because rustls doesn't report them.
    fn count_records(&mut self, mut received: &[u8]) {
        let PartialRecord { arrived, length } = &mut self.record;
        while let Some(&byte) = received.first() {
            let count = if *arrived < HEADER_BYTES {
                // Earlier bytes are shifted out, so the last two of the header remain.
                *length = (*length << 8) | u16::from(byte);
                1
            } else {
                received.len().min(HEADER_BYTES + usize::from(*length) - *arrived)
            };

            // The count returns to 0 at the end of the record.
            *arrived = (*arrived + count) % (HEADER_BYTES + usize::from(*length));
            received = &received[count..];
        }
    }

    /// Takes all received bytes, and appends the data in them to `plain`, also that before an error.
    pub fn decrypt(&mut self, mut received: &[u8], plain: &mut impl BufMut) -> io::Result<()> {
        self.count_records(received);

        while !received.is_empty() && !self.has_peer_closed {
            self.connection.read_tls(&mut received)?;
            let state = self.connection.process_new_packets();

            let mut reader = self.connection.reader();
            while let Ok(data @ [_, ..]) = reader.fill_buf() {
                let count = data.len();
                plain.put_slice(data);
                reader.consume(count);
            }

            let state =
                state.map_err(|why| io::Error::new(ErrorKind::InvalidData, reason(&why)))?;
            self.has_peer_closed = state.peer_has_closed();
        }
        Ok(())
    }

    /// Takes all of `plain`, which may be empty, and appends what has to be sent to `output`. That
    /// includes alerts and messages of the handshake. Data waits for the end of the handshake.
    pub fn encrypt(&mut self, plain: &[u8], output: &mut impl BufMut) -> io::Result<()> {
        self.queue(plain)?;
        while self.has_queued() {
            self.write_queued(&mut (&mut *output).writer())?;
        }
        Ok(())
    }

    /// Takes all of `plain`, and keeps its records for [`Self::write_queued`]. The caller has to
    /// limit this memory.
    pub(crate) fn queue(&mut self, plain: &[u8]) -> io::Result<()> {
        self.connection.writer().write_all(plain)
    }

    /// Whether records wait to be written.
    pub(crate) fn has_queued(&self) -> bool {
        self.connection.wants_write()
    }

    /// Offers the waiting records to `output` in one vectored write, without a copy.
    pub(crate) fn write_queued(&mut self, output: &mut impl Write) -> io::Result<()> {
        self.connection.write_tls(output).map(drop)
    }

    /// Appends the notice that no more data follows, or the alert for an earlier error.
    pub fn close(mut self, output: &mut impl BufMut) -> io::Result<()> {
        self.connection.send_close_notify();
        self.encrypt(&[], output)
    }
}
