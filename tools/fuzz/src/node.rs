//! A state machine that serves one connection, without Raft, sockets or a clock. Requests have to be
//! executed, because most commands parse their arguments only then.

use bytes::BytesMut;
use raftcache::fsm::{self, Action, Fsm, Proposal};
use raftcache::protocol::resp::RespCodec;
use raftcache::protocol::{Codec, Decoded, Limits};
use raftcache::request::{Answer, Batch, Call, Command, ErrorKind, Reply, Request, Value};
use raftcache::util::format::{Format, Secret};

/// The log time of all entries.
pub const NOW_MS: u64 = 1_000_000;

/// A few bytes can be a valid request for much work. The fuzzer would spend its time on those, so
/// replies, writes, reads and the data set have these limits.
const MAX_OUTPUT_BYTES: usize = 1 << 20;
const MAX_WORK_BYTES: usize = 1 << 20;
const MAX_READ_ROWS: usize = 10_000;
const MAX_MEMORY_BYTES: u64 = 64 << 10;

/// Everything that has happened on a connection.
#[derive(Debug, Default, PartialEq)]
pub struct Transcript {
    pub exchanges: Vec<(Request, Reply)>,
    pub output: BytesMut,
    is_closed: bool,
}

pub struct Node {
    pub fsm: Fsm,
}

impl Node {
    pub fn empty() -> Self {
        let mut fsm = Fsm::new(fsm::Limits::default());
        fsm.apply_format(1, Format::NEWEST, Some(Secret(7)));
        Self { fsm }
    }

    /// Serves a connection whose bytes arrive in pieces of this size.
    pub fn serve(
        &mut self,
        mut codec: impl Codec,
        stream: &[u8],
        piece_bytes: usize,
    ) -> Transcript {
        let mut transcript = Transcript::default();
        let mut input = BytesMut::new();
        for piece in stream.chunks(piece_bytes) {
            input.extend_from_slice(piece);
            self.receive(&mut codec, &mut input, &mut transcript);
        }
        transcript
    }

    /// Runs inline commands of Redis, one per line.
    pub fn run(&mut self, commands: &str) -> Transcript {
        let codec = RespCodec::new(Limits::default(), 1, 1);
        self.serve(codec, format!("{commands}\n").as_bytes(), usize::MAX)
    }

    /// Runs one call. Returns `None` if it exceeds a limit.
    pub fn call(&mut self, args: &[&[u8]]) -> Option<Value> {
        let call = Call::parse(0, args).expect("the command exists");
        let reply = self.execute(&Request::run(Command::Call(call)));
        let Reply::Answers(mut answers) = reply else { return None };
        let Answer::Value(value) = answers.pop()? else { return None };
        Some(value.unpacked().expect("a reply can be decoded"))
    }

    fn receive(
        &mut self,
        codec: &mut dyn Codec,
        input: &mut BytesMut,
        transcript: &mut Transcript,
    ) {
        while !transcript.is_closed {
            let _ = codec.peek_keys(&input[..]);
            match codec.decode(input) {
                Ok(None) => return,
                Ok(Some(decoded)) => self.answer(codec, decoded, transcript),
                Err(error) => {
                    codec.farewell(&error, &mut transcript.output);
                    transcript.is_closed = true;
                }
            }

            transcript.is_closed |= codec.ends_connection()
                || transcript.output.len() > MAX_OUTPUT_BYTES
                || self.fsm.memory_bytes() > MAX_MEMORY_BYTES;
        }
    }

    fn answer(&mut self, codec: &mut dyn Codec, decoded: Decoded, transcript: &mut Transcript) {
        let mut next = match decoded {
            Decoded::Request(request) => Some(request),
            Decoded::Reply(reply) => codec.encode(&reply, &mut transcript.output),
            Decoded::EncodedReply(bytes) | Decoded::DelayedReply(_, bytes) => {
                transcript.output.extend_from_slice(&bytes);
                None
            }
            Decoded::NoReply => None,
        };

        while let Some(request) = next {
            let reply = self.execute(&request);
            next = codec.encode(&reply, &mut transcript.output);
            transcript.exchanges.push((request, reply));
        }
    }

    fn execute(&mut self, request: &Request) -> Reply {
        match request {
            Request::Run { batch, .. } if !self.admits(batch) => refusal(),
            Request::Run { batch, session, .. } if batch.is_write() => {
                self.apply(Action::Run { batch: batch.clone(), session: *session })
            }
            Request::Run { batch, .. } => {
                let mut rows = MAX_READ_ROWS;
                self.fsm.try_query(batch, NOW_MS, 1, &mut rows).unwrap_or_else(|_| refusal())
            }
            Request::OpenSession => self.apply(Action::OpenSession(0)),
            Request::Ping => Reply::Pong,
            Request::Members => Reply::Members(Vec::new()),
            Request::Status => Reply::Status(Box::default()),
            _ => refusal(),
        }
    }

    fn admits(&self, batch: &Batch) -> bool {
        self.fsm.check(batch).is_ok() && self.fsm.check_answers(batch, MAX_OUTPUT_BYTES).is_ok()
    }

    /// Applies an entry. One that needs too much work can't be undone, so it empties the node.
    pub fn apply(&mut self, action: Action) -> Reply {
        let proposal = Proposal { stamp_ms: NOW_MS, action };
        let decoded = Proposal::decode(proposal.encode());
        assert_eq!(decoded.as_ref(), Ok(&proposal), "followers would apply another entry");

        let index = self.fsm.applied() + 1;
        let Some(reply) = self.fsm.apply_part(index, &proposal, MAX_WORK_BYTES) else {
            *self = Self::empty();
            return refusal();
        };
        reply
    }
}

fn refusal() -> Reply {
    Reply::Error(ErrorKind::Refused, "the fuzzer doesn't execute this request".to_owned())
}
