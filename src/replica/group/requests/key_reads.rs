//! Counts the keys that clients read: as hits and misses for INFO, and as uses for eviction.
//!
//! The spec of each command says what counts, and the state machine [records](crate::fsm::data::lookups)
//! what was found. An entry doesn't name the rows: EXISTS and TOUCH are the same command there. So only
//! the node that executes a request counts its reads.
//!
//! | request | its reads count | its writes count as uses |
//! |---|---|---|
//! | one without an entry | at the node that answers it | there, if it has any |
//! | one with an entry | at the leader that has proposed it | at every node that applies it |
//! | a script | at the node that runs it | at every node, or without an effect at the leader |
//!
//! A follower tells the leader about its uses. It also notes the uses of the reads that it forwards,
//! because its clients ask it for idle times.

use crate::acl::{AuthContext, Calls, command_like};
use crate::commands::facts_of;
use crate::fsm::data::lookups::Lookup;
use crate::raft::Time;
use crate::replica::group::core::Core;
use crate::replica::group::messages::PeerMessage;
use crate::request::{Answer, Batch, Command, Declaration, Key, Reply};
use crate::types::{CommandFacts, Flags};

impl Core {
    /// Prepares [`Self::count_query`] for a batch that only reads.
    #[inline]
    pub fn begin_query(&self, batch: &Batch) {
        // The answer to a single GET shows all that is needed.
        if !matches!(batch.commands[..], [Command::Get(_)]) {
            self.fsm.lookups().begin();
        }
    }

    /// Counts the reads of a query that has just run. It has no reply if it continues as a job.
    #[inline]
    pub fn count_query(
        &mut self,
        now: Time,
        batch: &Batch,
        auth: &AuthContext,
        reply: Option<&Reply>,
    ) {
        let [command @ Command::Get(key)] = &batch.commands[..] else {
            let lookups = self.fsm.lookups().end();
            self.count_lookups(now, &lookups, batch, auth);
            return self.fsm.lookups().reuse(lookups);
        };
        let is_found = match reply {
            Some(Reply::Answers(answers)) => !matches!(answers[..], [Answer::Item(None)]),
            Some(_) => return,
            None => true,
        };
        let called = match &auth.calls {
            Calls::One(called) => Some(*called),
            Calls::Exempt => return,
            calls => calls.of_each_command().next().flatten(),
        };

        let facts = self.facts_of(command, called);
        self.count_hit(facts, is_found);
        if is_found && facts.reads_are_uses(auth.no_touch) {
            self.note_use(now, key);
        }
    }

    /// Counts what the state machine has recorded for a batch.
    pub fn count_lookups(
        &mut self,
        now: Time,
        lookups: &[Lookup],
        batch: &Batch,
        auth: &AuthContext,
    ) {
        if matches!(auth.calls, Calls::Exempt) {
            return;
        }

        let mut calls = auth.calls.of_each_command();
        let mut next_position = 0;
        for of_command in lookups.chunk_by(|first, second| first.position == second.position) {
            let position = of_command[0].position;
            let Some(command) = batch.commands.get(position) else { break };
            let called = calls.nth(position - next_position).flatten();
            let facts = self.facts_of(command, called);
            next_position = position + 1;

            // All named keys of a write count as used anyway, and must not count twice.
            let changes_keys = command.changes_keys();
            for Lookup { key, is_found, is_named, .. } in of_command {
                self.count_hit(facts, *is_found);
                if *is_found && facts.reads_are_uses(auth.no_touch) && !(changes_keys && *is_named)
                {
                    self.note_use(now, key);
                }
            }
        }
    }

    /// Notes that the writes of a batch have used their keys, although they have no entry.
    pub fn note_writes_without_entry(&mut self, now: Time, batch: &Batch) {
        for command in batch.commands.iter().filter(|command| command.changes_keys()) {
            command.each_key(&mut |key| self.note_use(now, key));
        }
    }

    /// Notes the uses of the reads in a batch that the leader will execute.
    pub fn note_forwarded_reads(&mut self, now: Time, batch: &Batch, auth: &AuthContext) {
        let has_reads = || !batch.commands.iter().all(Command::changes_keys);
        if !self.capacity.evictions.notes_use()
            || !has_reads()
            || auth.check_batch(self.users(), batch).is_err()
        {
            return;
        }

        for (command, called) in batch.commands.iter().zip(auth.calls.of_each_command()) {
            if !command.changes_keys()
                && self.facts_of(command, called).reads_are_uses(auth.no_touch)
            {
                command.each_read_key(&mut |key| {
                    self.capacity.evictions.note_use_of(key, &mut self.fsm, now)
                });
            }
        }
    }

    #[inline]
    fn count_hit(&mut self, facts: &CommandFacts, is_found: bool) {
        if !facts.has(Flags::NO_HITS) {
            self.counts.count_lookup(is_found);
        }
    }

    /// Notes a use that has no entry, here and for the leader.
    #[inline]
    fn note_use(&mut self, now: Time, key: &Key) {
        if !self.capacity.evictions.notes_use() {
            return;
        }
        self.capacity.evictions.note_use_of(key, &mut self.fsm, now);
        if self.leads {
            return;
        }

        self.capacity.evictions.keep_for_leader(key, &self.fsm);
        if self.capacity.evictions.has_full_report() {
            self.report_reads(now);
        }
    }

    /// Tells the leader which keys were read here, if a message is due. The leader chooses the keys to
    /// evict, but doesn't see the reads of its followers.
    pub fn report_reads(&mut self, now: Time) {
        if let Some(hashes) = self.capacity.evictions.take_read_keys(now)
            && let Some(leader) = self.raft.leader()
            && !self.leads
        {
            self.outputs.send(leader, PeerMessage::ReadKeys(hashes));
        }
    }

    /// The spec by which a command counts, given the command of Redis that its client has called.
    #[inline]
    fn facts_of(
        &mut self,
        command: &Command,
        called: Option<&'static Declaration>,
    ) -> &'static CommandFacts {
        if let Command::Call(call) = command {
            return &call.definition().facts;
        }
        if let (Some(called), Some(facts)) = (called, self.last_facts)
            && std::ptr::eq(called, &facts.declaration)
        {
            return facts;
        }

        let declaration = called.unwrap_or_else(|| command_like(command));
        let last = self.last_facts.filter(|facts| facts.declaration == *declaration);
        let facts =
            last.or_else(|| facts_of(declaration)).expect("the table has all commands on keys");
        self.last_facts = Some(facts);
        facts
    }
}
