//! Records the requests of a connection in the statistics, the metrics and the slow log.

use std::time::Duration;

use crate::commands::native;
use crate::protocol::node_context::CommandEvent;
use crate::protocol::slow_log::SlowRequest;
use crate::protocol::{Decoded, Protocol};
use crate::request::Request;
use crate::server::frontend::common::now_s;
use crate::server::frontend::context::ConnectionContext;
use crate::server::frontend::pipeline::replies::Label;

impl ConnectionContext<'_> {
    /// Counts a decoded request, and returns its label.
    pub fn count_request(&mut self, protocol: Protocol, decoded: &Decoded) -> Label {
        let command = self.common.decoded_command.take();
        let metric = match (protocol, decoded, command) {
            (Protocol::Resp, _, None | Some("")) => "unknown",
            (Protocol::Resp, _, Some(name)) => name,
            (_, Decoded::Request(request), _) => request.name(),
            _ => "other",
        };
        self.common.records.counts.requests += 1;
        self.client().traffic.requests += 1;
        self.common.metrics.count_request(protocol, metric);

        // A session counts its commands itself.
        if let Some(name) = command {
            return Label { name, is_native: false };
        }
        let name =
            if let Decoded::Request(request) = decoded { native::name_of(request) } else { "" };
        self.count_event(name, CommandEvent::Called);
        Label { name, is_native: true }
    }

    /// Returns the label of a request that continues an earlier one. A conditional write over HTTP
    /// may begin with a read, and the write then counts under its own name.
    pub fn label_of_next(&mut self, earlier: Label, request: &Request) -> Label {
        let name = if earlier.is_native { native::name_of(request) } else { earlier.name };
        if name != earlier.name {
            self.count_event(name, CommandEvent::Called);
        }
        Label { name, ..earlier }
    }

    /// Records how long a request took. `request` is given only if it was slow.
    pub fn note_reply(
        &mut self,
        protocol: Protocol,
        label: Label,
        took: Duration,
        request: Option<Box<[u8]>>,
    ) {
        self.common.metrics.note_reply(protocol, took);
        self.common.statistics.of(label.name).note_time(took);
        self.common.note_event("command", took);
        if let Some(asked) = request {
            self.note_slow(protocol, took, asked);
        }
    }

    pub fn note_slow(&mut self, protocol: Protocol, took: Duration, asked: Box<[u8]>) {
        let address = self.client().address;
        let name = self.client().description.name.clone();
        let slow = SlowRequest { id: 0, at_s: now_s(), took, protocol, asked, address, name };
        self.common.records.slow_log.add_request(slow);
    }

    /// Counts what has happened to a command. An error without a command has an empty name.
    #[inline]
    pub fn count_event(&mut self, name: &'static str, event: CommandEvent<'_>) {
        if let CommandEvent::Failed(error) | CommandEvent::Rejected(error) = event {
            self.common.statistics.errors.count(error);
            self.common.metrics.errors.count(error);
        }
        if name.is_empty() {
            return;
        }

        match event {
            CommandEvent::Called => self.common.statistics.of(name).calls += 1,
            CommandEvent::Answered => {
                let took = self.read_clock() - self.client().last_active_at;
                let command = self.common.statistics.of(name);
                command.calls += 1;
                command.note_time(took);
            }
            CommandEvent::Failed(_) => self.common.statistics.of(name).failed_calls += 1,
            CommandEvent::Rejected(_) => self.common.statistics.of(name).rejected_calls += 1,
        }
    }
}
