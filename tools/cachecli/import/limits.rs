//! Says how many commands of a replication stream may share a step in a cluster before format 5.
//!
//! The commands of a transaction share its limits on replies and on work. A leader of version 0.4
//! fails only the command that exceeds one, and stores the rest, which nothing can undo. The tool
//! doesn't know the sizes of the stored values, so it assumes the largest.

/// The shares of a step. One is enough to copy or return a value of 16 MiB.
pub const STEP_SHARES: usize = 3;

/// The commands whose cost follows from their arguments, or from the elements that they replace or
/// remove. It takes gigabytes of those to reach a limit.
const CHEAP: &str = "decr decrby del exec expire expireat flushall flushdb function geoadd hdel \
    hincrby hmset hpersist hpexpireat hset hsetex hsetnx incr incrby lpush lpushx lset mset msetex \
    msetnx multi persist pexpire pexpireat pfadd ping psetex publish replconf restore rpush rpushx \
    sadd script select set setbit setex setnx smove spublish srem unlink xack xadd xdel xgroup \
    xsetid zadd zincrby zrem";

/// The shares that a command can need at most.
pub fn shares_of(args: &[&[u8]]) -> usize {
    let name = args.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
    match (&name[..], args) {
        (b"append" | b"copy" | b"getset" | b"move" | b"rename" | b"renamenx" | b"setrange", _)
        | (b"lmove" | b"rpoplpush", _)
        | (b"lpop" | b"rpop" | b"zpopmax" | b"zpopmin", [_, _]) => 1,
        // A delivery to a consumer is replicated in this form, whose reply has only ids.
        (b"xclaim", _) if args.iter().skip(6).any(|arg| arg.eq_ignore_ascii_case(b"justid")) => 0,
        _ if CHEAP.split(' ').any(|cheap| cheap.as_bytes() == name) => 0,
        // It may visit or return a whole collection.
        _ => STEP_SHARES,
    }
}
