//! The attempts to execute a request, and whether it may be sent again.

use std::time::Duration;

use super::Error;
use crate::protocol::calls::{Effect, Standalone, declaration_of, wait_of};
use crate::request::released::{self, Reason};
use crate::request::{Category, Command, DATABASES, ErrorKind, Key, Reply, Request, SessionStamp};

/// The content of a frame.
#[derive(Debug)]
pub(super) enum Frame {
    Request(Request),
    Call(Standalone),
}

/// A request until its result is known.
#[derive(Debug)]
pub(super) struct PendingCall {
    pub frame: Frame,
    /// Whether this client has stamped it, not the caller.
    has_own_stamp: bool,
    /// How often it was sent with its present stamp.
    sent_count: u32,
    /// Whether its number was below the window of its session.
    is_below_window: bool,
    /// Whether an earlier attempt may have taken effect. Then only a reply with a result counts.
    may_have_run: bool,
    /// Whether it isn't sent again.
    pub is_settled: bool,
    pub result: Result<Reply, Error>,
}

impl PendingCall {
    pub fn new(frame: Frame) -> Self {
        let result = Err(Error::Unreachable("no address".to_owned()));
        Self {
            frame,
            has_own_stamp: false,
            sent_count: 0,
            is_below_window: false,
            may_have_run: false,
            is_settled: false,
            result,
        }
    }

    pub fn is_write(&self) -> bool {
        let request = match &self.frame {
            Frame::Request(request) => request,
            Frame::Call(call) => return call.allowed != Effect::Read,
        };

        match request {
            Request::Run { batch, .. } => batch.is_write(),
            Request::Join { .. } | Request::Leave { .. } | Request::Transfer { .. } => true,
            Request::Promote { .. } => true,
            Request::Upgrade { check } => !check,
            Request::Rebuild { .. } | Request::Configure(_) | Request::Shards(_) => true,
            Request::Secure(_) | Request::Replace { .. } | Request::Found { .. } => true,
            // Opening a session doesn't count as a write, because an unused one expires by itself.
            Request::Ping
            | Request::OpenSession
            | Request::Members
            | Request::ReadReplicas
            | Request::Problems
            | Request::Status
            | Request::Version
            | Request::Login { .. }
            | Request::Security
            | Request::Backup(_)
            | Request::AwaitDurable { .. }
            | Request::Usage(_) => false,
        }
    }

    /// The time for which the request may block on a node, if it is a blocking command.
    pub fn wait(&self) -> Duration {
        let Frame::Call(call) = &self.frame else { return Duration::ZERO };
        wait_of(&call.args).unwrap_or_default()
    }

    pub fn is_stamped(&self) -> bool {
        match &self.frame {
            Frame::Request(request) => matches!(request, Request::Run { session: Some(_), .. }),
            Frame::Call(call) => call.session.is_some(),
        }
    }

    /// Whether it is a write that a session covers.
    pub fn takes_stamp(&self) -> bool {
        match &self.frame {
            Frame::Request(Request::Run { batch, .. }) => batch.is_write() && !batch.has_script(),
            Frame::Request(_) => false,
            Frame::Call(call) => call.allowed == Effect::Write,
        }
    }

    /// Whether this client has stamped it, not the caller.
    pub fn has_own_stamp(&self) -> bool {
        self.has_own_stamp
    }

    /// The first key that it names. With shards, that decides where it is executed.
    pub fn first_key(&self) -> Option<Key> {
        match &self.frame {
            Frame::Request(Request::Run { batch, .. }) => {
                let mut keys = Vec::new();
                for command in &batch.commands {
                    command.each_key(&mut |key| keys.push(key));
                }
                // Some calls also have hidden keys, which no client can name.
                keys.into_iter().find(|key| key.db < DATABASES).cloned()
            }
            Frame::Request(_) => None,
            Frame::Call(Standalone { db, args, .. }) => {
                let command = declaration_of(args).filter(|command| command.fits(args.len()))?;
                let (index, _) = command.keys_of(args.len(), |i| &args[i]).next()?;
                Some(Key { db: *db, name: args[index].clone() })
            }
        }
    }

    /// Whether it clears databases, which each shard does by itself.
    fn is_clear(&self) -> bool {
        match &self.frame {
            Frame::Request(Request::Run { batch, .. }) => {
                matches!(batch.commands[..], [Command::Clear { .. }])
            }
            Frame::Request(_) => false,
            Frame::Call(call) => declaration_of(&call.args)
                .is_some_and(|command| command.is_in(Category::Write) && command.keys.is_empty()),
        }
    }

    /// Gives a write this client's stamp, or removes it so that it can be sent in a new session. No
    /// earlier attempt may have taken effect.
    pub fn set_stamp(&mut self, stamp: Option<SessionStamp>) {
        if let Frame::Request(Request::Run { session, .. })
        | Frame::Call(Standalone { session, .. }) = &mut self.frame
        {
            *session = stamp;
            self.has_own_stamp = stamp.is_some();
            self.sent_count = 0;
            self.is_below_window = false;
            self.may_have_run = false;
            self.is_settled = false;
        }
    }

    /// Whether it may be sent again after it was sent.
    pub fn is_repeatable(&self) -> bool {
        !self.is_write() || self.is_stamped()
    }

    /// Whether it has taken effect, or may have.
    fn may_have_taken_effect(&self) -> bool {
        self.result.is_ok() || self.may_have_run
    }

    /// Whether it may take effect later, because of an earlier or a further attempt.
    pub fn may_still_take_effect(&self) -> bool {
        !self.is_settled || (self.may_have_run && self.result.is_err())
    }

    /// Records that the connection was lost after the request was sent.
    pub fn note_lost(&mut self, reason: &str) {
        self.sent_count += 1;
        self.may_have_run |= self.is_write();
        self.is_settled = !self.is_repeatable();
        self.note_error(Error::Unreachable(reason.to_owned()));
    }

    /// Records the reply of a node.
    pub fn note_reply(&mut self, reply: Reply) {
        self.sent_count += 1;
        let is_below_window = reply.reason() == Some(Reason::BelowWindow);
        let Reply::Error(kind, reason) = reply else {
            self.result = Ok(reply);
            self.is_settled = true;
            return;
        };

        self.may_have_run |= kind == ErrorKind::Unknown;
        self.is_below_window = is_below_window;
        let another_node_may_help = !self.is_below_window
            && matches!(kind, ErrorKind::NoLeader | ErrorKind::NotServing | ErrorKind::Unknown);
        self.is_settled = !(self.is_repeatable() && another_node_may_help);
        self.note_error(Error::Refused(kind, reason));
    }

    /// Records an error. It says that the last attempt had no effect, but an earlier one may have
    /// had.
    pub fn note_error(&mut self, error: Error) {
        self.result = Err(match error {
            error if !self.may_have_run => error,
            Error::Unreachable(reason) | Error::Refused(_, reason) => {
                // The rest of the text is true only of the last attempt.
                let cause = released::cause_of(&reason);
                Error::Unknown(cause.to_owned())
            }
            error => error,
        });
    }

    /// Records an error after which it isn't sent.
    pub fn give_up(&mut self, error: Error) {
        self.note_error(error);
        self.is_settled = true;
    }

    /// Records that a node couldn't be reached. If another node has refused the request, that error
    /// is more informative, so it is kept.
    pub fn note_unreachable(&mut self, reason: &str) {
        if !matches!(self.result, Err(Error::Refused(..))) {
            self.note_error(Error::Unreachable(reason.to_owned()));
        }
    }

    /// Whether the outcome of a write shows that its session must not be used again. A shard in which
    /// the session has ended refuses its part of each clear, and the node reports that as unknown.
    pub fn ends_session(&self) -> bool {
        match self.result {
            Err(Error::Refused(ErrorKind::SessionExpired, _)) => true,
            Err(Error::Unknown(_)) => self.is_below_window || self.is_clear(),
            _ => false,
        }
    }

    /// Whether a write that has [ended its session](Self::ends_session) certainly wasn't executed.
    ///
    /// This client sends nothing behind a stamped write. So if the first attempt is below the window,
    /// another client holds the same id, and has moved the window.
    pub fn may_change_session(&self) -> bool {
        let is_displaced = self.is_below_window && self.sent_count == 1 && !self.is_clear();
        is_displaced || !self.may_have_run
    }
}

pub(super) fn indeterminate(calls: &mut [PendingCall]) -> impl Iterator<Item = &mut PendingCall> {
    calls.iter_mut().filter(|call| !call.is_settled)
}

/// Gives up on requests before a write that may have taken effect. If they were sent again, they
/// would take effect after that write.
pub(super) fn give_up_before_last_write(calls: &mut [PendingCall]) {
    let last = calls.iter().rposition(|call| call.is_write() && call.may_have_taken_effect());
    let Some(last) = last else { return };
    for call in indeterminate(&mut calls[..last]) {
        call.is_settled = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_repetition_does_not_deny_the_first_attempt() {
        let mut call = PendingCall::new(Frame::Request(Request::OpenSession));
        call.note_reply(Reply::Error(ErrorKind::Unknown, "lost".to_owned()));
        call.note_reply(Reply::Error(ErrorKind::Busy, "busy, not applied: retry".to_owned()));
        assert!(matches!(call.result, Err(Error::Unknown(text)) if text == "busy"));
    }
}
