//! Runs MGET, MSET, DEL or EXISTS on the keys of several slots. Each shard gets its part.

use std::collections::BTreeMap;

use crate::replica::shards::errors::{
    ShardResult, failure_of, is_elsewhere, may_have_run, unreachable,
};
use crate::replica::shards::task::{TaskContext, answers_of, run_all, side_by_side};
use crate::request::shards::{ShardId, elsewhere, slot_of};
use crate::request::{Answer, Batch, Command, Many, Reply, UNPACKED_PARTS, Verb, max_answer_bytes};
use crate::util::format::Format;

/// Runs a batch whose commands have one key each, or one packed list of them.
pub async fn run(cx: &TaskContext, batch: Batch) -> ShardResult {
    let batch = cx.checked(batch).await?;
    let mut scatter = Scatter { has_written: false };
    match batch.many() {
        Some(many) => scatter.run_packed(&cx.without_deadline(), many).await,
        None => scatter.run(cx, batch.commands).await.map(Reply::Answers),
    }
}

/// The progress of one request.
struct Scatter {
    /// Whether a part may have had an effect, so that no error may deny that.
    has_written: bool,
}

impl Scatter {
    /// Runs a long list in pieces, and makes the one answer that its command has.
    async fn run_packed(&mut self, cx: &TaskContext, many: &Many) -> ShardResult {
        let limit_bytes = max_answer_bytes(Format::NEWEST);
        let mut commands = Command::all_of(many);
        let mut values = Vec::new();
        let mut value_bytes = 0;
        let mut count = 0;

        for _ in 0..many.count().div_ceil(UNPACKED_PARTS) {
            let piece = commands.by_ref().take(UNPACKED_PARTS).collect();
            for answer in self.run(cx, piece).await? {
                match answer {
                    Answer::Integer(found) => count += found,
                    Answer::Item(_) | Answer::Collection(_) => {
                        value_bytes += answer.size_bytes();
                        values.push(answer);
                    }
                    _ => {}
                }
            }
            if value_bytes > limit_bytes {
                return Err(Reply::too_large_to_answer(limit_bytes));
            }
        }

        let answer = match many.verb() {
            Verb::Get => Answer::Nested(Some(values)),
            Verb::Set => Answer::Done,
            Verb::Exists | Verb::Delete => Answer::Integer(count),
        };
        Ok(Reply::Answers(vec![answer]))
    }

    /// Sends each shard its commands, in rounds: a refused part is split again.
    async fn run(&mut self, cx: &TaskContext, commands: Vec<Command>) -> ShardResult<Vec<Answer>> {
        let mut answers = vec![None; commands.len()];
        let end = cx.deadline();
        loop {
            let round = self.run_round(cx, &commands, &mut answers).await;
            round.map_err(|error| failure_of(error, self.has_written))?;
            if answers.iter().all(Option::is_some) {
                return Ok(answers.into_iter().flatten().collect());
            }

            // The slots of the remaining commands are moving, or have moved.
            if cx.net().is_move_stuck() {
                return Err(failure_of(unreachable(), self.has_written));
            }
            cx.retry(end, elsewhere())
                .await
                .map_err(|error| failure_of(error, self.has_written))?;
        }
    }

    /// Sends the commands that have no answer yet, except for those whose slot is moving. If a
    /// shard no longer serves a slot, the answers of its part stay `None` for the next round.
    async fn run_round(
        &mut self,
        cx: &TaskContext,
        commands: &[Command],
        answers: &mut [Option<Answer>],
    ) -> ShardResult<()> {
        // A part is a list of places in `commands`.
        let mut parts = BTreeMap::<ShardId, Vec<usize>>::new();
        for (place, command) in commands.iter().enumerate() {
            if answers[place].is_none()
                && let Some(owner) = cx.net().owner(slot_of_command(command))
            {
                parts.entry(owner).or_default().push(place);
            }
        }

        let send = |(&shard, part): (&ShardId, &Vec<usize>)| {
            cx.send(shard, run_all(part.iter().map(|&place| commands[place].clone()).collect()))
        };
        let replies = side_by_side(parts.iter().map(send)).await;

        // The loop continues after an error, because `has_written` has to cover all parts.
        let mut result = Ok(());
        for (part, reply) in parts.into_values().zip(replies) {
            self.has_written |= may_have_run(&reply) && commands[0].is_write();
            match reply.and_then(answers_of) {
                Ok(found) => {
                    for (place, answer) in part.into_iter().zip(found) {
                        answers[place] = Some(answer);
                    }
                }
                Err(error) if is_elsewhere(&error) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }
}

/// The slot of a command that has one key in database 0.
fn slot_of_command(command: &Command) -> usize {
    let mut slot = 0;
    command.each_key(&mut |key| slot = slot_of(&key.name));
    slot
}
