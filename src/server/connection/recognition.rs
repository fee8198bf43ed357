//! Recognises the protocol of a client by the first bytes that it sends.

use super::Connection;
use super::state::State;
use crate::protocol::binary::BinaryCodec;
use crate::protocol::http::HttpCodec;
use crate::protocol::node_context::{ClientDescription, NodeContext};
use crate::protocol::resp::RespCodec;
use crate::protocol::text::TextCodec;
use crate::protocol::{Codec, Protocol, Recognition, recognise};
use crate::server::os::random_u128;

impl Connection {
    /// Creates the codec for the client's protocol. Returns false if too few bytes have arrived to
    /// tell, or if the node doesn't speak that protocol.
    pub(super) fn recognise(&self, state: &mut State) -> bool {
        match recognise(&state.input) {
            Recognition::NeedMore => false,
            Recognition::Protocol(protocol) => {
                self.client_entry.protocol.set(protocol);
                state.codec = Some(self.codec(protocol));
                true
            }
            Recognition::Close(reason) => {
                log::info!("closing the connection of {}: {reason}", self.client_entry);
                state.output.extend_from_slice(reason.farewell());
                state.closing = true;
                false
            }
        }
    }

    fn codec(&self, protocol: Protocol) -> Box<dyn Codec> {
        match protocol {
            Protocol::Binary => Box::new(BinaryCodec::new(self.hub.protocol)),
            Protocol::Resp => {
                self.context().set_description(ClientDescription { resp: 2, ..Default::default() });
                let seed = random_u128() as u64;
                Box::new(RespCodec::new(self.hub.protocol, self.id, seed))
            }
            Protocol::Http => Box::new(HttpCodec::new(self.hub.protocol)),
            Protocol::Text => Box::new(TextCodec::new(self.hub.protocol)),
        }
    }
}
