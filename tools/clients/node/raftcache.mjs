// A client for raftcache in one file. It needs only what Node includes.
//
//     const cache = new Client(['127.0.0.1:3001', '127.0.0.1:3002'], { session: true });
//     await cache.set('greeting', 'hello', { ttlMs: 10_000 });
//     console.log((await cache.get('greeting')).value.toString());
//     const [one, two] = await cache.pipeline([request.get('one'), request.incr('two')]);
//     await cache.runCall(['HSET', 'user:1', 'name', 'Ada']);
//     cache.close();
//
// It uses the binary protocol, which src/docs/reference/binary-protocol.md describes. The
// functions of `request` create requests, and a Client has a method of the same name for each.
// A request also knows how to read its reply, because a reply doesn't say which request it
// belongs to. Calls that are made while others are under way are sent together, so
// `Promise.all` over many calls is a pipeline too.
//
// Any node answers any request, so a client uses one connection. It tries the next address
// only if nothing can be executed twice: the request was not sent, it is a read, or it is a
// write that carries a session and a number, by which the cluster recognises it.
// `session: true` gives these to every write. So there are three errors:
//
// * Unreachable: no node answered, and nothing took effect;
// * Refused: a node refused the request, with `kind` and message, and nothing took effect;
// * OutcomeUnknown: the write may or may not have taken effect.
//
// A key or value is a Buffer, or a string for its UTF-8; `{ name, db }` is a key of another
// database. Integers of 64 bits and more are BigInt. Times are in milliseconds. The version
// of an absent key is 0n. A request of a pipeline keeps its place, or fails.
//
// A client has no connection pool and doesn't wait for a leader.

import dns from 'node:dns';
import fs from 'node:fs';
import net from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect as connectTls, createSecureContext } from 'node:tls';
import { promisify, types } from 'node:util';

/** The result of `ttl` for a key without a deadline. */
export const NO_DEADLINE = -1n;

export const LIMITS = {
  key: 16 << 20, value: 16 << 20, name: 1 << 10, commands: 10_000, request: 32 << 20, reply: 64 << 20,
  password: 4 << 10, words: 250_000, levels: 16,
};

const KINDS = {
  2: 'invalid', 4: 'no leader', 6: 'out of memory', 7: 'disk full', 8: 'busy', 10: 'session expired',
  11: 'refused', 12: 'not serving', 13: 'guard failed', 14: 'not an integer', 15: 'overflow', 16: 'invalid expiry',
  17: 'no auth', 18: 'wrong password', 19: 'no permission', 20: 'greater effect',
};
const ROLES = ['follower', 'candidate', 'leader', 'learner', 'joining'];

/** The base class of the three errors below. */
export class CacheError extends Error {
  get name() { return this.constructor.name; }
}
/** No node answered, and nothing took effect. */
export class Unreachable extends CacheError {}
/** The write may or may not have taken effect. */
export class OutcomeUnknown extends CacheError {}
/** A node refused the request, and nothing took effect. */
export class Refused extends CacheError {
  constructor(kind, message) {
    super(message);
    this.kind = kind;
  }
}

/** The node's reply isn't valid, so the connection can't be used any more. */
class Malformed extends Error {}

// ---- Replies -----------------------------------------------------------------

/** Reads the fields of a payload one after the other. Throws if the payload is too short. */
class Reader {
  #rest;
  constructor(payload) { this.#rest = payload; }

  take(length) {
    if (length > this.#rest.length) throw new Malformed('the payload ends early');
    const taken = this.#rest.subarray(0, length);
    this.#rest = this.#rest.subarray(length);
    return taken;
  }
  u8() { return this.take(1)[0]; }
  u32() { return this.take(4).readUInt32LE(); }
  u64() { return this.take(8).readBigUInt64LE(); }
  i64() { return this.take(8).readBigInt64LE(); }
  u128() { return this.u64() | (this.u64() << 64n); }
  bytes() { return this.take(this.u32()); }
  string() { return this.bytes().toString(); }
  rest() { return this.take(this.#rest.length); }
  list(read) { return Array.from({ length: this.u32() }, () => read(this)); }
}

// A form is a function that reads the payload of a successful reply (status 1).
const nothing = () => undefined;
const number = (reader) => reader.i64();
const timeLeft = (reader) => reader.i64();
const flag = (reader) => reader.i64() !== 0n;
const stored = (reader) => ({ stored: true, version: reader.u64() });
const session = (reader) => reader.u64();
const item = (reader) => ({ version: reader.u64(), value: reader.rest() });
const plainValue = (reader) => reader.rest();
/** @type {(reader: Reader) => void} */
const anyResult = (reader) => { reader.rest(); };
const listOf = (forms) => (reader) => {
  if (reader.u32() !== forms.length) throw new Malformed('not as many replies as commands');
  return forms.map((form) => outcome(form, reader.u8(), reader.bytes()));
};

function callResult(reader, level = 1) {
  if (level > LIMITS.levels) throw new Malformed('a result has too many levels');
  const next = () => callResult(reader, level + 1);
  switch (reader.u8()) {
    case 0: return null;
    case 1: return reader.i64();
    case 2: return Number(reader.string().replace('inf', 'Infinity'));
    case 3: return reader.bytes();
    case 4: return reader.string();
    case 5: return new Refused('invalid', reader.string());
    case 6: case 7: return reader.list(next);
    case 8: return reader.list(() => [next(), next()]);
    default: throw new Malformed('unknown kind of result');
  }
}

// Later versions may add fields to members and status. Unknown fields at the end are skipped.
function versioned(reader) {
  const inner = new Reader(reader.rest());
  if (inner.u8() !== 1) throw new Malformed('a newer version than this client knows');
  return inner;
}

const memberList = (reader) => versioned(reader).list((members) => {
  const record = new Reader(members.bytes());
  const member = {
    name: record.string(), node: record.u128(), peerAddress: record.string(), clientAddress: record.string(),
  };
  const flags = record.u8();
  return { ...member, voter: (flags & 1) !== 0, leader: (flags & 2) !== 0 };
});

function nodeStatus(payload) {
  const reader = versioned(payload);
  const head = { name: reader.string(), node: reader.u128(), cluster: reader.u128(), role: ROLES[reader.u8()] };
  if (head.role === undefined) throw new Malformed('unknown role');
  // JavaScript evaluates the fields in the order in which they are written here.
  return {
    ...head, leader: reader.string() || null,
    term: reader.u64(), last: reader.u64(), durable: reader.u64(), commit: reader.u64(), applied: reader.u64(),
    logBytes: reader.u64(), keys: reader.u64(), memoryBytes: reader.u64(), memoryLimitBytes: reader.u64(),
    stateHash: reader.u64(), logTimeMs: reader.u64(), clockOffsetMs: reader.i64(),
    members: memberList(new Reader(reader.bytes())), warnings: reader.list((warnings) => warnings.string()),
  };
}

/** Returns the result of a reply. A CacheError is returned, not thrown. */
function outcome(form, status, payload) {
  if (status === 0) throw new Malformed('status 0');
  const reader = new Reader(payload);
  let result;
  if (status === 1 || (status === 9 && form === anyResult)) result = form(reader);
  else if (status === 3 && [item, timeLeft, plainValue].includes(form)) result = null;
  else if (status === 9 && form === stored) result = { stored: false, version: reader.u64() };
  // The status of a later version doesn't say whether the request took effect.
  else return status in KINDS ? new Refused(KINDS[status], `${payload}`) : new OutcomeUnknown(`${payload}`);
  if (reader.rest().length > 0) throw new Malformed('bytes behind the payload');
  return result;
}

// ---- Requests ----------------------------------------------------------------

const [READ, WRITE, STAMPED, ONCE] = ['read', 'write', 'stamped write', 'not a write to the key space'];
const EFFECTS = [READ, WRITE, ONCE];

/** An opcode with its fields, the form of the reply, and whether the request can be repeated. */
class Request {
  /**
   * The first key that a batch writes. Other requests have null.
   * @type {Key | null}
   */
  writtenKey = null;
  /** The time for which a blocking command may wait on a node. Without a limit, it is Infinity. */
  waitMs = 0;

  constructor(head, fields, form, kind, classic = false) {
    Object.assign(this, { head: Buffer.from(head), fields: Buffer.concat(fields), form, kind, classic });
    if (this.fields.length > LIMITS.request) throw tooLarge('request', this.fields.length, LIMITS.request);
  }

  encode() {
    const length = this.classic ? [] : [u32(this.fields.length)];
    return Buffer.concat([this.head, ...length, this.fields]);
  }

  /** The length of the first reply in `input`, as far as it is known yet. */
  expects(input) {
    const head = this.classic && this.form === nothing ? 1 : 5;
    const length = head === 5 && input.length >= 5 ? input.readUInt32LE(1) : 0;
    if (length > LIMITS.reply) throw new Malformed('the reply is over the limit');
    return head + length;
  }

  /** Outcome and length of the first reply in `input`, or null while it is incomplete. */
  decode(input) {
    const end = this.expects(input);
    if (input.length < end) return null;
    if (this.classic && input[0] === 2) {
      return { outcome: new OutcomeUnknown('the classic reply gives no reason'), length: end };
    }
    return { outcome: outcome(this.form, input[0], input.subarray(Math.min(5, end), end)), length: end };
  }
}

// JavaScript converts nearly any value into a number or into bytes, and ignores surplus options and arguments. So
// without the checks below, a slip would become another request.

/** @type {(value: unknown) => bigint} */
function whole(value) {
  const isDigits = typeof value === 'string' && /^\s*[+-]?\d+\s*$/.test(value);
  if (typeof value === 'bigint' || Number.isInteger(value) || isDigits) return BigInt(value);
  throw new (typeof value === 'number' ? RangeError : TypeError)(`expected an integer, not this ${typeof value}`);
}

/** @type {(what: string, value: unknown) => boolean} */
function isSet(what, value) {
  if (value && ![true, 1, what.toUpperCase()].includes(value)) throw new TypeError(`${what} has to be a boolean`);
  return Boolean(value);
}

/** @type {(value: any) => boolean} */
const isBytes = (value) =>
  typeof value === 'string' || types.isAnyArrayBuffer(value) || value?.BYTES_PER_ELEMENT === 1
  || value?.type === 'Buffer';

/** @type {<T>(options: T, names: string[]) => T} */
function only(options, names) {
  // This allows `isWanted && { ttlMs }`.
  if (options === false) return options;

  const expected = `expected an object with some of ${names.join(', ')}`;
  if (Object.prototype.toString.call(options) !== '[object Object]') throw new TypeError(expected);

  const unknown = Object.keys(options).find((name) => !names.includes(name) && options[name] !== undefined);
  if (unknown !== undefined) throw new TypeError(`${unknown} is unknown; ${expected}`);
  return options;
}

/** @type {(value: unknown) => unknown[]} */
function pair(value) {
  if (!Array.isArray(value) || value.length !== 2) throw new TypeError('expected an array of two elements');
  return value;
}

/** @type {(name: string, args: unknown[], most: number) => unknown[]} */
function atMost(name, args, most) {
  // `keys.map(request.get)` and `forEach` also pass the index and the collection.
  const [first, index, all] = args;
  const isCallback = Array.isArray(all) ? all[index] === first : all instanceof Set && index === first;
  if (args.length === 3 && isCallback) return [first];

  if (args.slice(most).some((arg) => arg !== undefined)) throw new TypeError(`too many arguments for ${name}`);
  return args;
}

function integer(bytes, write, value) {
  const buffer = Buffer.alloc(bytes);
  buffer[write](value);
  return buffer;
}
const u8 = (value) => integer(1, 'writeUInt8', Number(whole(value)));
const u32 = (value) => integer(4, 'writeUInt32LE', value);
const i32 = (value) => integer(4, 'writeInt32LE', Number(whole(value)));
const u64 = (value) => integer(8, 'writeBigUInt64LE', whole(value));
const i64 = (value) => integer(8, 'writeBigInt64LE', whole(value));

const tooLarge = (what, size, limit) => new Refused('invalid', `a ${what} of ${size}; the limit is ${limit}`);

function data(what, value) {
  if (!isBytes(value)) throw new TypeError(`a ${what} has to be a string or a Buffer`);
  const bytes = Buffer.from(value);
  if (bytes.length > LIMITS[what]) throw tooLarge(what, bytes.length, LIMITS[what]);
  return Buffer.concat([u32(bytes.length), bytes]);
}

function counted(things, encode) {
  if (things.length > LIMITS.commands) throw tooLarge('batch', things.length, LIMITS.commands);
  return Buffer.concat([u32(things.length), ...things.map(encode)]);
}

function keyOf(key) {
  const { name, db } = typeof key !== 'object' || isBytes(key) ? { name: key } : only(key, ['name', 'db']);
  return Buffer.concat([u8(db ?? 0), data('key', name)]);
}

/** @type {(option: unknown) => boolean} */
const isAbsent = (option) => option === undefined || option === false;

/** Encodes the option that was given. At most one may be given. */
function either(options, encoders, otherwise) {
  // An encoder without a parameter belongs to a boolean option.
  const isGiven = (name) =>
    (encoders[name].length === 0 ? isSet(name, options[name]) : !isAbsent(options[name]));
  const given = Object.keys(encoders).filter(isGiven);
  if (given.length > 1) throw new TypeError(`only one of ${given.join(', ')}`);
  return given.length === 0 ? otherwise : encoders[given[0]](options[given[0]]);
}

const expiry = (options) => either(options, {
  ttlMs: (ms) => Buffer.concat([u8(2), u64(ms)]),
  atMs: (ms) => Buffer.concat([u8(3), u64(ms)]),
  keepTtl: () => u8(1),
}, u8(0));

const condition = (options) => either(options, {
  nx: () => u8(1),
  xx: () => u8(2),
  ifValue: (value) => Buffer.concat([u8(3), data('value', value)]),
  ifVersion: (version) => Buffer.concat([u8(4), u64(version)]),
}, u8(0));

/** @type {(options: { stale?: boolean }) => Buffer} */
const consistency = (options) => u8(isSet('stale', only(options, ['stale']).stale) ? 1 : 0);

const reading = (opcode, form, options, ...fields) =>
  new Request([opcode], [consistency(options), ...fields], form, READ);
const writing = (opcode, form, ...fields) => new Request([opcode], fields, form, WRITE);
const asking = (opcode, form, kind, ...fields) => new Request([0x1f, opcode], fields, form, kind);

/** The opcodes of the commands that can be part of a batch. */
const SINGLE = [0x11, 0x12, 0x13, 0x14, 0x15, 0x17, 0x18, 0x19, 0x1c, 0x1d];

export const request = {
  ping: () => new Request([0x10], [], nothing, READ),
  /** Returns `{ value, version }`, or null if the key is absent. */
  get: (key, options = {}) => reading(0x11, item, options, keyOf(key)),
  /** Returns `{ stored, version }`. Options: ttlMs, atMs, keepTtl; nx, xx, ifValue, ifVersion. */
  set: (key, value, options = {}) => {
    only(options, ['ttlMs', 'atMs', 'keepTtl', 'nx', 'xx', 'ifValue', 'ifVersion']);
    return writing(0x12, stored, keyOf(key), data('value', value), expiry(options), condition(options));
  },
  /** Returns whether the key existed. */
  delete: (key) => writing(0x13, flag, keyOf(key)),
  exists: (key, options = {}) => reading(0x14, flag, options, keyOf(key)),
  /** Returns whether the key existed. Options: ttlMs, or atMs, a Unix time. A time in the past deletes the key. */
  expire: (key, options) => {
    only(options, ['ttlMs', 'atMs']);
    if (isAbsent(options.ttlMs) && isAbsent(options.atMs)) throw new TypeError('one of ttlMs and atMs');
    return writing(0x15, flag, keyOf(key), expiry(options));
  },
  /** Returns whether the key had a deadline. */
  persist: (key) => writing(0x17, flag, keyOf(key)),
  /** Returns the milliseconds left, NO_DEADLINE, or null if the key is absent. */
  ttl: (key, options = {}) => reading(0x18, timeLeft, options, keyOf(key)),
  /** Returns the new number. */
  incr: (key, by = 1) => writing(0x19, number, keyOf(key), i64(by)),
  /** Returns `{ value, version }` or null for each key, all read at the same moment. */
  mget: (keys, options = {}) => reading(0x1a, listOf(keys.map(() => item)), options, counted(keys, keyOf)),
  /** Returns `{ stored, version }` for each `[key, value]`. All are written at the same moment. */
  mset: (pairs) => {
    const fields = counted(pairs.map(pair), ([key, value]) => Buffer.concat([keyOf(key), data('value', value)]));
    // Without pairs it changes nothing, so nodes handle it as a read.
    return new Request([0x1b], [fields], listOf(pairs.map(() => stored)), pairs.length > 0 ? WRITE : READ);
  },
  /** Returns the number of keys in a database. */
  count: (db = 0, options = {}) => reading(0x1c, number, options, u8(db ?? 0)),
  /** Deletes all keys of a database, or of all databases if it is null. */
  clear: (...args) => {
    // A variable that is undefined by mistake must not mean all databases.
    const [db] = args;
    if (args.length === 0 || db === null) return writing(0x1d, nothing, u8(0xff));
    if (whole(db) === 0xffn) throw new RangeError('there is no database 255; null means all databases');
    return writing(0x1d, nothing, u8(db));
  },
  /**
   * Executes commands together, and returns a list of their results. A command that had no effect has a Refused
   * there. A guard is `[key, version]`; if one doesn't hold, the whole batch is refused as "guard failed".
   *
   * A batch also takes a `command` on hashes, lists and the other collections, whose `effect` is ignored, and which
   * never blocks there. A script has to be alone, and no session covers it.
   */
  batch: (commands, guards = [], options = {}) => {
    const command = (one) => {
      // In a batch, a call has neither a consistency nor an effect.
      if (isCall(one)) return Buffer.concat([one.head, one.fields.subarray(2)]);
      if (one.head.length !== 1 || !SINGLE.includes(one.head[0])) throw new TypeError('not a single command');
      // Whether reads may be stale is stated once for the batch, not for each command.
      return Buffer.concat([one.head, one.fields.subarray(one.kind === READ ? 1 : 0)]);
    };
    const guard = ([key, version]) => Buffer.concat([keyOf(key), u64(version)]);
    const fields = [consistency(options), counted(guards.map(pair), guard), counted(commands, command)];

    const wordCount = commands.filter(isCall).reduce((sum, call) => sum + wordCountOf(call), 0);
    if (wordCount > LIMITS.words) {
      throw new Refused('invalid', `${wordCount} words in a batch; the limit is ${LIMITS.words}`);
    }

    const batch = new Request([0x1e], fields, listOf(commands.map((one) => one.form)), kindOfBatch(commands));
    batch.writtenKey = firstWrittenKey(commands);
    return batch;
  },
  /**
   * Any command of Redis, for a pipeline; see `runCall`. It is refused if it does more than `effect` allows: 0 reads,
   * 1 also writes keys, and 2 does anything but is never repeated.
   */
  command: (words, options = {}) => {
    const { db, stale, effect = 1 } = only(options, ['db', 'stale', 'effect']);
    if (words.length > LIMITS.words) throw tooLarge('command', words.length, LIMITS.words);
    const values = words.map((word) => data('value', ['number', 'bigint'].includes(typeof word) ? `${word}` : word));
    const fields = [consistency({ stale }), u8(effect), u8(db ?? 0), u32(words.length), Buffer.concat(values)];
    const call = asking(0x20, callResult, EFFECTS[effect], ...fields);
    call.waitMs = waitMsOf(call);
    return call;
  },
  /** Returns the number of a new session. Unused sessions expire. */
  openSession: () => asking(0x01, session, READ),
  /** Returns the same write with a session number, so that it is executed once. The sequence numbers are above 0. */
  stamped: (of, sequence, write) => {
    if (write.kind !== WRITE) throw new TypeError('only a write is stamped');
    const stamped = asking(0x02, write.form, STAMPED, u64(of), u64(sequence), write.head, write.fields);
    stamped.waitMs = write.waitMs;
    return stamped;
  },
  join: (name, peerAddress) => asking(0x03, nothing, ONCE, data('name', name), data('name', peerAddress)),
  leave: (nameOrAddress) => asking(0x04, nothing, ONCE, data('name', nameOrAddress)),
  members: () => asking(0x05, memberList, READ),
  /** Hands leadership to a member, by default to the one whose log is most complete. */
  transfer: (to = '') => asking(0x06, nothing, ONCE, data('name', to)),
  /** Returns the state of the node that answers. */
  status: () => asking(0x07, nodeStatus, READ),
  /** Logs one connection in. A client with the option `password` sends this on each. */
  auth: (user, password) =>
    asking(0x0a, nothing, READ, data('name', user), data('password', password)),
  classicSet: (key, value, ttlS = 0) =>
    new Request([0x01], [data('key', key), data('value', value), i32(ttlS)], nothing, ONCE, true),
  classicGet: (key) => new Request([0x02], [data('key', key)], plainValue, READ, true),
  classicJoin: (name, peerAddress) =>
    new Request([0x03], [data('name', name), data('name', peerAddress)], nothing, ONCE, true),
};

/** The functions with optional arguments, which `length` doesn't count, and the number of all their arguments. */
const MOST_ARGUMENTS = {
  get: 2, set: 3, exists: 2, ttl: 2, incr: 2, mget: 2, count: 2, clear: 1, batch: 3, command: 2, transfer: 1,
  classicSet: 3,
};
for (const [name, make] of Object.entries(request)) {
  // A function without arguments can serve as any callback.
  const most = MOST_ARGUMENTS[name] ?? make.length;
  if (most > 0) request[name] = (...args) => make(...atMost(name, args, most));
}

// ---- Sessions ----------------------------------------------------------------

/** The cluster keeps the replies to this many numbers of a session, up to the highest one. */
const WINDOW = 1024n;
/** The text of the unknown outcome that a lower number gets. */
const BELOW_WINDOW = "the sequence is below the session's window";

/** The memory that a stored reply takes besides its content. */
const REPLY_OVERHEAD_BYTES = 64;
/** Replies that take no more than this together aren't worth the write that releases them. */
const RELEASE_ABOVE_BYTES = 1 << 10;
/** A reply above this size is worth a release in the shard of its key. */
const LARGE_REPLY_BYTES = 256;
const MAX_RELEASE_KEYS = 16;
const RELEASE_TIMEOUT_MS = 250;
const NO_SUCH_VERSION = 2n ** 64n - 1n;
/** With shards, the first one has the keys of this database. It also publishes all messages. */
const DB_OF_FIRST_SHARD = 1;

const OPCODES = { mset: 0x1b, count: 0x1c, clear: 0x1d, batch: 0x1e, call: 0x20 };
const FLUSHES = ['flushall', 'flushdb'];
const PUBLISHES = ['publish', 'spublish'];

/** @typedef {{ name: Buffer, db: number }} Key */

/** @type {(write: Request) => boolean} */
const isCall = (write) => write.head[1] === OPCODES.call;

/** @type {(call: Request) => number} */
const wordCountOf = (call) => call.fields.readUInt32LE(3);

/** @type {(call: Request) => Buffer[]} */
const wordsOf = (call) => new Reader(call.fields.subarray(3)).list((words) => words.bytes());

/** @type {(word: Buffer | undefined) => string} */
const lowerCase = (word) => `${word}`.toLowerCase();

/**
 * The first key that a write names. With shards, that decides where it is executed.
 * @type {(write: Request) => Key | null}
 */
function firstKey(write) {
  if (isCall(write)) return firstKeyOfCall(write);

  const fields = new Reader(write.fields);
  const [opcode] = write.head;
  if (opcode === OPCODES.mset) fields.u32();
  if (opcode === OPCODES.batch) {
    fields.u8();
    const hasGuards = fields.u32() > 0;
    if (!hasGuards) return write.writtenKey;
  }
  if (opcode === OPCODES.count || opcode === OPCODES.clear) return null;
  return { db: fields.u8(), name: fields.bytes() };
}

/**
 * Knows the writes of this version. For them the key has to be right, because a cancellation in another shard would
 * miss the stored reply. A wrong guess for another command only spoils a release.
 * @type {(call: Request) => Key | null}
 */
function firstKeyOfCall(call) {
  const words = wordsOf(call);
  const command = lowerCase(words[0]);
  if ([...FLUSHES, ...PUBLISHES].includes(command)) return null;

  let index = 1;
  if (['bitop', 'lmpop', 'msetex', 'xgroup', 'zmpop'].includes(command)) index = 2;
  if (['blmpop', 'bzmpop'].includes(command)) index = 3;
  if (command === 'xreadgroup') index = indexOfFirstStream(words);
  const name = words[index];
  return name === undefined || name.length > LIMITS.key ? null : { db: call.fields[2], name };
}

/**
 * The position behind the options of XREADGROUP.
 * @type {(words: Buffer[]) => number}
 */
function indexOfFirstStream(words) {
  let index = 1;
  while (index < words.length && lowerCase(words[index]) !== 'streams') {
    // The group or the consumer may be named "streams" too.
    index += lowerCase(words[index]) === 'group' ? 3 : 1;
  }
  return index + 1;
}

/**
 * Whether a write clears databases, which each shard does by itself.
 * @type {(write: Request) => boolean}
 */
const isClear = (write) => (isCall(write) ? FLUSHES.includes(lowerCase(wordsOf(write)[0])) : firstKey(write) === null);

/**
 * Returns a write that has no effect, because its guard fails.
 * @type {(key: Key, commandCount?: number) => Request}
 */
function withoutEffect(key, commandCount = 1) {
  return request.batch(Array(commandCount).fill(request.delete(key)), [[key, NO_SUCH_VERSION]]);
}

/** The keys of a cancellation take at most this much, so that it stays within the limit of a request. */
const MAX_CANCELLATION_BYTES = LIMITS.request / 2;

/** An open session: the numbers of its writes, and the release of its stored replies. */
class Session {
  #id;
  /**
   * The number of the last write, which begins at the clock's microseconds. A node whose directory was rolled back
   * gives an id out again. The numbers of the two clients are then far apart, so neither gets the replies of the other.
   */
  #last = BigInt(Math.max(0, Date.now())) * 1000n;
  #storedBytes = 0;
  /**
   * The keys of the first write, and of writes with large replies. The user may write them, and their shards have the
   * replies.
   * @type {Key[]}
   */
  #keys = [];

  /** @param {bigint} id */
  constructor(id) { this.#id = id; }

  /** @type {(write: Request) => Request} */
  stamp(write) {
    this.#last += 1n;
    return request.stamped(this.#id, this.#last, write);
  }

  /** @type {(write: Request, replyBytes: number) => void} */
  countReply(write, replyBytes) {
    this.#storedBytes += REPLY_OVERHEAD_BYTES + replyBytes;
    const needsKey = this.#keys.length === 0 || replyBytes > LARGE_REPLY_BYTES;
    if (!needsKey || this.#keys.length >= MAX_RELEASE_KEYS) return;

    const key = firstKey(write);
    if (key === null || this.#keys.some(({ db, name }) => db === key.db && name.equals(key.name))) return;
    // Without a copy, the name would keep the whole request in memory.
    this.#keys.push({ db: key.db, name: Buffer.from(key.name) });
  }

  get needsRelease() { return this.#storedBytes > RELEASE_ABOVE_BYTES && this.#keys.length > 0; }

  /**
   * Returns the writes that move the window past all stored replies. They share a number, so each shard executes
   * only one.
   *
   * The session must not be used again: a later write with that number would get their reply.
   * @type {() => Request[]}
   */
  release() {
    return this.#keys.map((key) => request.stamped(this.#id, this.#last + WINDOW, withoutEffect(key)));
  }
}

// ---- Reads and writes --------------------------------------------------------

/** @type {(text: string) => Set<string>} */
const namesIn = (text) => new Set(text.trim().split(/\s+/));

/** The commands that only read, whatever their arguments are. */
const READING_COMMANDS = namesIn(`
  bitcount bitfield_ro bitpos dbsize digest dump echo eval_ro evalsha_ro exists expiretime fcall_ro geodist geohash
  geopos georadius_ro georadiusbymember_ro geosearch get getbit getrange hexists hexpiretime hget hgetall hkeys hlen
  hmget hpexpiretime hpttl hrandfield hscan hstrlen httl hvals info keys lcs lindex llen lolwut lpos lrange memory
  mget object pexpiretime pfcount ping pttl pubsub randomkey scan scard sdiff sinter sintercard sismember smembers
  smismember sort_ro srandmember sscan strlen substr sunion time touch ttl type xinfo xlen xpending xrange xread
  xrevrange zcard zcount zdiff zinter zintercard zlexcount zmscore zrandmember zrange zrangebylex zrangebyscore zrank
  zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion
`);

/** The commands whose replies a session stores, except for GETEX without options. */
const WRITING_COMMANDS = namesIn(`
  append bitfield bitop copy decr decrby del delex delifeq expire expireat flushall flushdb geoadd georadius
  georadiusbymember geosearchstore getdel getex getset hdel hexpire hexpireat hgetdel hgetex hincrby hincrbyfloat
  hmset hpersist hpexpire hpexpireat hset hsetex hsetnx incr incrby incrbyfloat increx linsert lmove lmpop lpop lpush
  lpushx lrem lset ltrim move mset msetex msetnx persist pexpire pexpireat pfadd pfmerge psetex publish rename
  renamenx restore rpop rpoplpush rpush rpushx sadd sdiffstore set setbit setex setnx setrange sinterstore smove sort
  spop spublish srem sunionstore unlink xack xackdel xadd xautoclaim xcfgset xclaim xdel xdelex xgroup xidmprecord
  xnack xreadgroup xsetid xtrim
  zadd zdiffstore zincrby zinterstore zmpop zpopmax zpopmin zrangestore zrem zremrangebylex zremrangebyrank
  zremrangebyscore zunionstore
`);

/** These commands wait for an element to take. In a batch they don't wait, and are ordinary writes. */
const BLOCKING_POPS = namesIn('blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin');

/** @type {(call: Request) => boolean} */
function isKnownRead(call) {
  const name = nameOf(call);
  if (name === 'getex') {
    const hasOptions = wordsOf(call).length > 2;
    return !hasOptions;
  }
  return READING_COMMANDS.has(name);
}

/**
 * Whether a node may refuse the command with this name because it does more than this effect allows.
 * @type {(name: string, effect: number) => boolean}
 */
function mayDoMore(name, effect) {
  if (READING_COMMANDS.has(name) || EFFECTS[effect] === ONCE) return false;
  return effect === 0 || !WRITING_COMMANDS.has(name);
}

/**
 * Turns a command that may write into a read, if it is known to be one.
 * @type {(one: Request) => Request}
 */
function withTrueKind(one) {
  if (one.kind !== WRITE || !isCall(one) || !isKnownRead(one)) return one;
  const read = new Request(one.head, [one.fields], one.form, READ);
  read.waitMs = one.waitMs;
  return read;
}

/**
 * A node checks no effect in a batch, so only the name of a call says what it does.
 * @type {(command: Request) => string}
 */
function kindInBatch(command) {
  if (!isCall(command)) return command.kind;
  if (isKnownRead(command)) return READ;
  const name = nameOf(command);
  return WRITING_COMMANDS.has(name) || BLOCKING_POPS.has(name) ? WRITE : ONCE;
}

/**
 * A node closes the connection after a stamped batch that only reads. So a batch takes a stamp only if it has a known
 * write, and is repeated without one only if all its commands are known reads.
 * @type {(commands: Request[]) => string}
 */
function kindOfBatch(commands) {
  const kinds = commands.map(kindInBatch);
  if (kinds.includes(WRITE)) return WRITE;
  return kinds.includes(ONCE) ? ONCE : READ;
}

/**
 * All keys of a batch are in one shard, but the client can find only the keys of known writes.
 * @type {(commands: Request[]) => Key | null}
 */
function firstWrittenKey(commands) {
  for (const command of commands) {
    const key = kindInBatch(command) === WRITE ? firstKey(command) : null;
    if (key !== null) return key;
  }
  return null;
}

/**
 * A key in the shard that stores the reply to a write. A clear has none, because it reaches all shards. Neither has an
 * unknown command, which may be a read.
 * @type {(write: Request) => Key | null}
 */
function keyOfShard(write) {
  if (!isCall(write)) return firstKey(write);

  const name = nameOf(write);
  if (PUBLISHES.includes(name)) {
    const [, channel = Buffer.alloc(0)] = wordsOf(write);
    return { db: DB_OF_FIRST_SHARD, name: channel.subarray(0, LIMITS.key) };
  }
  return WRITING_COMMANDS.has(name) ? firstKey(write) : null;
}

/**
 * The number of commands that a node makes of a write. Its stored reply has as many answers.
 * @type {(write: Request) => number}
 */
function commandCountOf(write) {
  const fields = new Reader(write.fields);
  const [opcode] = write.head;
  if (opcode === OPCODES.mset) return fields.u32();
  if (opcode === OPCODES.batch) {
    fields.u8();
    for (let guardsLeft = fields.u32(); guardsLeft > 0; guardsLeft -= 1) {
      fields.u8();
      fields.bytes();
      fields.u64();
    }
    return fields.u32();
  }
  if (!isCall(write)) return 1;

  const name = nameOf(write);
  const argumentCount = wordsOf(write).length - 1;
  let keyCount = 1;
  if (name === 'del' || name === 'unlink') keyCount = argumentCount;
  if (name === 'mset') keyCount = Math.floor(argumentCount / 2);
  // A node packs a longer list into one command.
  return keyCount >= 1 && keyCount <= LIMITS.commands ? keyCount : 1;
}

/**
 * The name of a call's command in lower case.
 * @type {(call: Request) => string}
 */
function nameOf(call) {
  const words = new Reader(call.fields.subarray(3));
  return words.u32() > 0 ? lowerCase(words.bytes()) : '';
}

// ---- Blocking commands -------------------------------------------------------

/**
 * The time for which a call may block. A node refuses an invalid timeout at once.
 * @type {(call: Request) => number}
 */
function waitMsOf(call) {
  const name = nameOf(call);
  let ms;
  if (name === 'xread' || name === 'xreadgroup') {
    ms = Number(blockOption(wordsOf(call)));
  } else if (BLOCKING_POPS.has(name)) {
    const timeout = wordsOf(call).at(name.endsWith('mpop') ? 1 : -1);
    ms = Math.ceil(Number(timeout) * 1000);
  } else {
    return 0;
  }

  if (ms === 0) return Infinity;
  return ms > 0 ? ms : 0;
}

/**
 * The value of the last BLOCK of XREAD or XREADGROUP, if there is one.
 * @type {(words: Buffer[]) => Buffer | undefined}
 */
function blockOption(words) {
  let timeout;
  let index = 1;
  while (index < words.length && lowerCase(words[index]) !== 'streams') {
    const option = lowerCase(words[index]);
    if (option === 'block') timeout = words[index + 1];
    // The group or the consumer may have the name of an option.
    index += option === 'group' ? 3 : 1;
  }
  return timeout;
}

// ---- The client --------------------------------------------------------------

/** The time after which the next address of a name is tried beside the earlier ones. */
const NEXT_ADDRESS_MS = 250;

/** A longer timer would fire at once, so a longer wait consists of several timers. */
const MAX_TIMER_MS = 2 ** 31 - 1;

/**
 * Connects to the first address of a host that accepts. Only the resolver limits the time of the lookup, and each
 * address gets the whole timeout.
 */
async function dial({ host, port }, timeout) {
  const [sockets, attempts] = [[], []];
  for (const { address } of await promisify(dns.lookup)(host, { all: true })) {
    const socket = net.connect({ host: address, port, timeout }).setNoDelay();
    socket.on('timeout', () => socket.destroy(new Error(`no connection in ${timeout} ms`)));
    sockets.push(socket);
    attempts.push(new Promise((resolve, reject) => { socket.on('connect', () => resolve(socket)).on('error', reject); }));
    const pause = sleep(NEXT_ADDRESS_MS, null, { ref: false });
    if (await Promise.race([Promise.any(attempts).catch(() => null), pause])) break;
  }
  const first = await Promise.any(attempts).catch(({ errors }) => { throw errors[0]; });
  sockets.filter((socket) => socket !== first).forEach((socket) => socket.destroy());
  return first.setTimeout(0);
}

/** One connection. It writes and reads at the same time, so a long pipeline can't block itself. */
class Connection {
  #socket; #timeoutMs; #input = Buffer.alloc(0); #pieces = []; #waiting = 0; #wake = () => {}; #failure = null;
  lastReplyBytes = 0;

  static async open(address, timeoutMs, secureContext) {
    const [, host, port] = /^(?:http:\/\/)?(.*):(\d+)\/?$/.exec(address) ?? [];
    if (port === undefined) throw new Error('not host:port');
    const connection = new Connection();
    connection.#timeoutMs = timeoutMs;
    const to = { host: host.replace(/[[\]]/g, '') || '127.0.0.1', port: Number(port) };
    const secure = { ...to, secureContext, servername: net.isIP(to.host) ? undefined : to.host };
    const socket = await dial(to, timeoutMs);
    connection.#socket = secureContext ? connectTls({ ...secure, socket }) : socket;
    const fail = (why) => {
      connection.#failure ??= why;
      connection.#wake();
    };
    connection.#socket.on('error', (error) => fail(error.message || error.code));
    connection.#socket.on('close', () => fail('the node closed the connection'));
    connection.#socket.on('end', () => fail('the node closed the connection'));
    connection.#socket.on('secureConnect', () => connection.#wake());
    connection.#socket.on('data', (piece) => {
      connection.#pieces.push(piece);
      connection.#waiting += piece.length;
      connection.#wake();
    });
    try {
      if (secureContext) await connection.#event(`no connection in ${timeoutMs} ms`, timeoutMs);
      if (connection.#failure !== null) throw new Error(connection.#failure);
    } catch (error) {
      connection.close();
      throw error;
    }
    return connection;
  }

  /** Waits for the reply, because requests behind a failed login would run as `default`. */
  async logIn(login) {
    this.send([login]);
    const error = await this.receive(login).catch((lost) => lost);
    if (error === undefined) return;
    this.close();
    throw error.kind === 'wrong password' ? error : new Error(`the login failed: ${error.message}`);
  }

  close() { this.#socket.destroy(); }

  /** Whether no reply is pending and the node hasn't closed the connection. */
  isClean() { return this.#failure === null && this.#input.length === 0 && this.#pieces.length === 0; }

  send(requests) { this.#socket.write(Buffer.concat(requests.map((one) => one.encode()))); }

  /**
   * Sends requests whose outcomes don't matter, and waits for them for at most this long.
   * @type {(requests: Request[], timeoutMs: number) => Promise<void>}
   */
  async sendBriefly(requests, timeoutMs) {
    const deadline = Date.now() + timeoutMs;
    this.send(requests);
    try {
      for (const one of requests) await this.receive(one, deadline);
    } catch {
      // The connection has failed, or the time is over.
    }
  }

  /** Returns the outcome of a request, which has to be the oldest one without a reply. */
  async receive(one, deadline = Date.now() + this.#timeoutMs + one.waitMs) {
    for (;;) {
      // The parts of a large reply are joined only once.
      if (this.#waiting > 0 && this.#input.length + this.#waiting >= one.expects(this.#input)) {
        this.#input = Buffer.concat([this.#input, ...this.#pieces.splice(0)]);
        this.#waiting = 0;
      }
      const decoded = one.decode(this.#input);
      if (decoded !== null) {
        this.#input = this.#input.subarray(decoded.length);
        this.lastReplyBytes = decoded.length;
        return decoded.outcome;
      }
      if (this.#failure !== null) throw new Error(this.#failure);
      await this.#event(`no reply in ${this.#timeoutMs + one.waitMs} ms`, deadline - Date.now());
    }
  }

  #event(why, waitMs) {
    return new Promise((resolve, reject) => {
      const timer = waitMs > MAX_TIMER_MS
        ? setTimeout(resolve, MAX_TIMER_MS)
        : setTimeout(() => reject(new Error(why)), Math.max(0, waitMs));
      this.#wake = () => {
        clearTimeout(timer);
        resolve();
      };
    });
  }
}

/** @type {(outcome: any, kind: string) => boolean} */
const isRefused = (outcome, kind) => outcome?.kind === kind;

/** @type {(outcome: any) => boolean} */
const cannotServe = (outcome) => ['no leader', 'not serving'].includes(outcome?.kind);

/**
 * The refusals that executing a request can give. A script that ends with an error is "invalid", and keeps its earlier
 * writes.
 */
const KINDS_OF_RESULTS = ['invalid', 'guard failed', 'not an integer', 'overflow', 'invalid expiry'];

/** A request, and what came of it at the addresses tried so far. */
class Attempt {
  /** Whether an attempt may have taken effect. Then only a result is certain. */
  uncertain = false;
  /** Whether no more attempts are made. */
  settled = false;
  outcome = new Unreachable('no address');
  /**
   * The client's own session, if the request has its stamp.
   * @type {Session | null}
   */
  session = null;
  /** How often it was sent with its present stamp. */
  sentCount = 0;
  /** Whether it was executed, or may have been. */
  mayHaveRun = false;
  /** Whether a reply shows that it was executed. */
  hasRun = false;
  /** Whether its cancellation has no result yet. */
  isBeingCancelled = false;
  /** Whether its cancellation has found its stored reply. */
  isStored = false;
  isBelowWindow = false;

  constructor(asked) { this.asked = this.request = withTrueKind(asked); }

  get repeatable() { return this.request.kind === READ || this.request.kind === STAMPED; }

  /** Records that the connection failed after the request was sent. */
  lost(why) {
    this.sentCount += 1;
    this.mayHaveRun = true;
    this.uncertain ||= this.request.kind !== READ;
    this.settled = !this.repeatable;
    this.failed(new Unreachable(why));
  }

  answered(result, replyBytes) {
    this.sentCount += 1;
    this.outcome = result;
    this.settled = true;
    if (!(result instanceof CacheError)) {
      this.mayHaveRun = true;
      this.hasRun = true;
      this.session?.countReply(this.asked, replyBytes);
      return;
    }
    const unknown = result instanceof OutcomeUnknown;
    this.uncertain ||= unknown;
    this.hasRun ||= KINDS_OF_RESULTS.includes(result.kind);
    this.mayHaveRun ||= unknown || this.hasRun;
    this.isBelowWindow = unknown && result.message === BELOW_WINDOW;
    const anotherMayDo = (unknown && !this.isBelowWindow) || cannotServe(result);
    this.settled = !(this.repeatable && anotherMayDo);
    this.failed(result);
  }

  /** Records that a node could not be reached. An earlier refusal says more and is kept. */
  unreached(why) { if (!(this.outcome instanceof Refused)) this.failed(new Unreachable(why)); }

  /** Records an error. This attempt had no effect, but an earlier one may have had. */
  failed(error) {
    const [cause] = error.message.split(', not applied');
    this.outcome = this.uncertain ? new OutcomeUnknown(cause) : error;
  }

  /** Records an error after which no more attempts are made. */
  giveUp(error) {
    this.failed(error);
    this.settled = true;
  }

  get lacksOutcome() { return this.request.kind !== READ && this.mayHaveRun && !this.hasRun; }

  /** Whether it is a write that lacks its outcome, or is still to be sent. */
  get isOpenWrite() { return this.lacksOutcome || (this.request.kind !== READ && !this.settled); }

  /**
   * Returns a write without effect that has the same stamp, and reaches the same shard. Only one of the two is ever
   * executed, and the other gets its reply.
   *
   * A write has none if its stamp is the caller's, or if its shard isn't known.
   * @type {() => Request | null}
   */
  cancellation() {
    const key = this.session === null ? null : keyOfShard(this.asked);
    if (key === null) return null;

    // A follower passes a stored reply on only if it has one answer for each command.
    let commandCount = commandCountOf(this.asked);
    if (commandCount * key.name.length > MAX_CANCELLATION_BYTES) commandCount = 1;

    const stamp = new Reader(this.request.fields);
    const { head, fields } = withoutEffect(key, commandCount);
    return request.stamped(stamp.u64(), stamp.u64(), new Request(head, [fields], anyResult, WRITE));
  }

  /**
   * Records what its cancellation has shown.
   * @type {(cancellation: Attempt) => void}
   */
  takeCancellation(cancellation) {
    const { session } = this;
    if (session !== null && isRefused(cancellation.outcome, 'guard failed')) {
      this.removeStamp();
      this.stamp(session);
      this.failed(new Unreachable('the write had not been executed when its reply was lost'));
    } else if (cancellation.hasRun) {
      this.isBeingCancelled = false;
      this.isStored = true;
    } else {
      this.sentCount += 1;
      this.isBelowWindow = cancellation.isBelowWindow;
      this.settled = cancellation.settled;
      this.failed(cancellation.outcome);
    }
  }

  /**
   * Whether the outcome of a write shows that its session must not be used again. A shard in which the session has
   * ended refuses its part of each clear, which makes that unknown.
   */
  get endsSession() {
    if (this.outcome instanceof OutcomeUnknown) return this.isBelowWindow || isClear(this.asked);
    return this.outcome?.kind === 'session expired';
  }

  /**
   * Whether the client's own session has kept a write from being executed.
   *
   * If its only attempt is below the window, another client holds the same id. But later writes move the window too,
   * and a clear may have been executed by some shards.
   * @type {(later: Later) => boolean}
   */
  mayChangeSession(later) {
    if (this.session === null || later.writeMayHaveRun) return false;
    if (this.isBelowWindow) return this.sentCount === 1 && !later.anyMayHaveRun && !isClear(this.asked);
    return this.outcome?.kind === 'session expired';
  }

  /** @type {(session: Session) => void} */
  stamp(session) {
    this.session = session;
    this.request = session.stamp(this.asked);
  }

  /** Prepares a write that was not executed for another stamp. */
  removeStamp() {
    this.request = this.asked;
    this.session = null;
    this.sentCount = 0;
    this.uncertain = this.mayHaveRun = this.isBelowWindow = this.settled = false;
    this.isBeingCancelled = false;
  }
}

/** What has become of the requests behind one. Each that isn't a known read counts as a write. */
class Later {
  anyMayHaveRun = false;
  writeMayHaveRun = false;
  writeHasRun = false;

  /** @type {(attempt: Attempt) => void} */
  add(attempt) {
    this.anyMayHaveRun ||= attempt.mayHaveRun;
    if (attempt.request.kind === READ) return;
    this.writeMayHaveRun ||= attempt.mayHaveRun;
    this.writeHasRun ||= attempt.hasRun;
  }

  /**
   * Whether another attempt could take effect after a later write.
   * @type {(attempt: Attempt) => boolean}
   */
  forbidsRetry(attempt) {
    if (attempt.isStored || !this.writeMayHaveRun) return false;
    // A cancellation will show which of the writes have run.
    const canBeCancelled = attempt.lacksOutcome && attempt.cancellation() !== null;
    return this.writeHasRun || !canBeCancelled;
  }
}

const unsettled = (attempts) => attempts.filter((attempt) => !attempt.settled);

/**
 * Returns the writes that have to be cancelled before anything is sent again, each with its cancellation. A write
 * without an outcome may have been refused, or may still be in flight. Unless it is the only open write, it could then
 * take effect after a later one.
 * @type {(attempts: Attempt[]) => { write: Attempt, cancellation: Attempt }[]}
 */
function beginCancellations(attempts) {
  const openWrites = attempts.filter((attempt) => attempt.isOpenWrite);
  const pairs = [];
  for (const write of unsettled(openWrites)) {
    if (write.isStored || !write.lacksOutcome) continue;
    const isNeeded = write.isBeingCancelled || openWrites.length > 1;
    const cancellation = isNeeded ? write.cancellation() : null;
    if (cancellation === null) continue;
    write.isBeingCancelled = true;
    pairs.push({ write, cancellation: new Attempt(cancellation) });
  }
  return pairs;
}

/**
 * Drops the results of the reads behind a write that is about to be sent again. They may lack its effect, so these
 * reads are repeated too, or fail.
 * @type {(attempts: Attempt[]) => void}
 */
function reopenReadsBehindWrites(attempts) {
  let isBehindWrite = false;
  for (const attempt of attempts) {
    if (attempt.request.kind !== READ) {
      isBehindWrite ||= !attempt.settled;
    } else if (isBehindWrite && attempt.settled) {
      attempt.settled = false;
      attempt.failed(new Unreachable('a write before this read had to be sent again'));
    }
  }
}

/**
 * Leaves the requests with their errors that would lose their place if they were repeated.
 * @type {(attempts: Attempt[]) => void}
 */
function giveUpBeforeWrites(attempts) {
  const later = new Later();
  for (const attempt of [...attempts].reverse()) {
    attempt.settled ||= later.forbidsRetry(attempt);
    later.add(attempt);
  }
}

/**
 * Fails the blocking commands. If one were sent after `close`, its connection could keep the process alive for ever.
 * @type {(attempts: Attempt[]) => void}
 */
function giveUpBlockingCommands(attempts) {
  for (const attempt of unsettled(attempts)) {
    if (attempt.request.waitMs > 0) attempt.giveUp(new Unreachable('the client was closed'));
  }
}

/**
 * Fails the writes, so that none overtakes one that needs the session. Reads are still sent.
 * @type {(attempts: Attempt[], error: CacheError) => void}
 */
function failForLackOfSession(attempts, error) {
  // A user who can't write gets no session at all, but may send requests that need none.
  const failing = error.kind === 'no permission' ? [WRITE] : [WRITE, STAMPED, ONCE];
  for (const attempt of unsettled(attempts)) {
    if (failing.includes(attempt.request.kind)) attempt.giveUp(error);
  }
}

/**
 * Prepares the writes that may change their session. Returns whether there are any.
 * @type {(attempts: Attempt[]) => boolean}
 */
function removeUselessStamps(attempts) {
  let hasAny = false;
  const later = new Later();
  for (const attempt of [...attempts].reverse()) {
    if (attempt.mayChangeSession(later)) {
      attempt.removeStamp();
      hasAny = true;
    }
    later.add(attempt);
  }
  return hasAny;
}

/**
 * A client for the nodes at these addresses, each `host:port`. It connects when the first request needs a
 * connection. `timeoutMs` limits the time for a connection and for each reply. The default of 5 s is longer than a
 * node's own time limit. The lookup of a name doesn't count. A blocking command gets its own wait on top of that, and
 * holds up the client's other calls.
 *
 * With a `password`, each connection logs in as `user`, or else as "default". `tls: true` uses TLS
 * and trusts the authorities that Node trusts; `tlsCa` trusts only those in this PEM file. A node's
 * certificate has to name the host in its address. `tlsCert` uses TLS too, and shows the client
 * certificate in this PEM file. Its key is in the file `tlsKey`, or else in the same one.
 */
export class Client {
  #addresses; #timeoutMs; #stampsWrites; #login; #secureContext;
  #at = 0; #connection = null; #session = null;
  #queue = []; #busy = false; #working = Promise.resolve(); #effects = new Map();
  /** Whether `close` has interrupted calls that have yet to end. */
  #isClosing = false;

  constructor(addresses, options = {}) {
    if (typeof addresses === 'string') throw new TypeError('the addresses have to be an array');
    only(options, ['timeoutMs', 'session', 'user', 'password', 'tls', 'tlsCa', 'tlsCert', 'tlsKey']);

    const { timeoutMs = 5000, session: stampsWrites = false, user, password, tls, tlsCa, tlsCert, tlsKey } = options;
    if (tlsKey !== undefined && tlsCert === undefined) throw new TypeError('tlsKey needs tlsCert');
    if (user || password) this.#login = request.auth(user || 'default', password ?? '');
    const read = (file) => (file === undefined ? undefined : fs.readFileSync(file));
    const files = { ca: read(tlsCa), cert: read(tlsCert), key: read(tlsKey ?? tlsCert) };
    if (tls || files.ca || files.cert) this.#secureContext = createSecureContext(files);
    this.#addresses = [...addresses];
    this.#timeoutMs = timeoutMs;
    this.#stampsWrites = stampsWrites;
  }

  /**
   * Closes the connection. If the cluster stores large replies for the client's session, this first releases them, and
   * waits briefly for that. Calls that are under way get as long to end. The promise never fails, and needn't be
   * awaited. Blocking commands that are still waiting then fail. The client can be used again.
   */
  async close() {
    if (this.#busy) await Promise.race([this.#working, sleep(RELEASE_TIMEOUT_MS, null, { ref: false })]);
    if (this.#busy) {
      // These calls still need their session, and may be repeated on a new connection.
      this.#isClosing = true;
      this.#disconnect();
      this.#working.then(() => { if (!this.#busy) this.#disconnect(); });
      return;
    }

    const connection = this.#connection;
    this.#connection = null;
    if (this.#session?.needsRelease && connection?.isClean()) {
      const release = this.#session.release();
      this.#session = null;
      await connection.sendBriefly(release, RELEASE_TIMEOUT_MS);
    }
    connection?.close();
  }

  #disconnect() {
    this.#connection?.close();
    this.#connection = null;
  }

  /** Executes one request. Returns its result, or throws its error. */
  async call(one) {
    const [result] = await this.pipeline([one]);
    if (result instanceof CacheError) throw result;
    return result;
  }

  /**
   * Executes any command of Redis. Options: db, stale. The result is null, a BigInt, a number, a Buffer, a string such
   * as 'OK', or an array; a map is one of pairs. An error of the command is thrown as Refused. Concurrent calls keep
   * their order, so later ones wait for a command whose effect the client has yet to learn.
   *
   * A script whose reply is lost is never sent again, and throws OutcomeUnknown. One that ends with an error keeps its
   * earlier writes.
   */
  async runCall(...args) {
    const [words, options = {}] = atMost('runCall', args, 2);
    only(options ?? {}, ['db', 'stale', 'effect']);

    // A command counts as a read until a node has said that it does more.
    const name = `${words[0]}`.toLowerCase();
    const learnedEffect = () => this.#effects.get(name) ?? 0;
    let effect = learnedEffect();
    let command = request.command(words, { ...options, effect });

    const result = await new Promise((resolve) => this.#enqueue({
      mayBeRepeated: () => mayDoMore(name, learnedEffect()),
      begin: () => {
        if (effect < learnedEffect()) {
          effect = learnedEffect();
          command = request.command(words, { ...options, effect });
        }
        return [new Attempt(command)];
      },
      finish: ([{ outcome }]) => {
        if (outcome?.kind !== 'greater effect' || EFFECTS[effect] === ONCE) {
          resolve(outcome);
          return true;
        }
        this.#effects.set(name, Math.max(effect + 1, learnedEffect()));
        return false;
      },
    }));
    if (result instanceof CacheError) throw result;
    return result;
  }

  /** Sends all requests before it waits for a reply. Returns the outcome of each; errors are returned, not thrown. */
  pipeline(requests) {
    return new Promise((resolve) => {
      if (!requests.every((one) => one?.encode)) throw new TypeError('create each request with `request`');
      const attempts = requests.map((one) => new Attempt(one));
      const finish = () => {
        resolve(attempts.map((attempt) => attempt.outcome));
        return true;
      };
      this.#enqueue({ mayBeRepeated: () => false, begin: () => attempts, finish });
    });
  }

  /**
   * Queues a call. `begin` returns its attempts, and `finish` says whether those have ended it.
   * @type {(call: { mayBeRepeated: () => boolean, begin: () => Attempt[], finish: (attempts: Attempt[]) => boolean }) => void}
   */
  #enqueue(call) {
    this.#queue.push(call);
    if (!this.#busy) this.#working = this.#work();
  }

  async #work() {
    this.#busy = true;
    // Requests that are made at the same time are sent together. During the wait, the client also
    // learns whether the node has closed the connection.
    await new Promise(setImmediate);
    while (this.#queue.length > 0) {
      // Nothing is sent behind a call that may have to be repeated, because it would pass that call.
      const lastAt = this.#queue.findIndex((call) => call.mayBeRepeated());
      const taken = this.#queue.splice(0, lastAt < 0 ? this.#queue.length : lastAt + 1);
      const attempts = taken.map((call) => call.begin());
      await this.#settle(attempts.flat());

      const unfinished = taken.filter((call, at) => !call.finish(attempts[at]));
      this.#queue = unfinished.concat(this.#queue);
    }
    this.#busy = false;
    this.#isClosing = false;
  }

  async #settle(attempts) {
    // The session may have ended. Then the writes are sent again with a new one.
    for (const isLastRound of [false, true]) {
      const error = await this.#stamp(attempts);
      if (error !== null) {
        failForLackOfSession(attempts, error);
        if (unsettled(attempts).length === 0) return;
      }
      await this.#run(attempts);

      const own = this.#session;
      if (own !== null && attempts.some((one) => one.session === own && one.endsSession)) this.#session = null;
      if (isLastRound || !removeUselessStamps(attempts)) return;
    }
  }

  /** Gives every unsettled write a session number, if this client uses sessions. Returns an error, or null. */
  async #stamp(attempts) {
    if (!this.#stampsWrites) return null;
    for (const attempt of unsettled(attempts).filter(({ request: { kind } }) => kind === WRITE)) {
      if (this.#session === null) {
        const opening = new Attempt(request.openSession());
        await this.#run([opening]);
        // The write that needs the session was not sent.
        if (opening.outcome instanceof OutcomeUnknown) return new Unreachable(opening.outcome.message);
        if (opening.outcome instanceof CacheError) return opening.outcome;
        this.#session = new Session(opening.outcome);
      }
      attempt.stamp(this.#session);
    }
    return null;
  }

  /**
   * Tries each address once, until every request is settled. The address of an existing connection is tried once
   * more at the end, because its node may have restarted.
   */
  async #run(attempts) {
    for (let left = this.#addresses.length + (this.#connection === null ? 0 : 1); left > 0; left -= 1) {
      let hasFailed = false;
      try {
        await this.#connect();
        hasFailed = !await this.#exchange(attempts);
      } catch (error) {
        // All nodes have the same users, so the next one would refuse the login too.
        if (error instanceof Refused) unsettled(attempts).forEach((one) => one.giveUp(error));
        const why = `${this.#addresses[this.#at]}: ${error.message}`;
        unsettled(attempts).forEach((attempt) => attempt.unreached(why));
      }

      // Even if no request may be sent again, the next one avoids a node that has failed.
      const isDone = unsettled(attempts).length === 0;
      if (hasFailed || !isDone) {
        this.#disconnect();
        this.#at = (this.#at + 1) % this.#addresses.length;
      }
      if (isDone) return;
    }
  }

  async #connect() {
    if (this.#connection?.isClean()) return;
    this.#disconnect();
    const address = this.#addresses[this.#at];
    const connection = await Connection.open(address, this.#timeoutMs, this.#secureContext);
    if (this.#login) await connection.logIn(this.#login);
    this.#connection = connection;
  }

  /** Returns whether the node has answered, and can serve. */
  async #exchange(attempts) {
    const connection = this.#connection;
    if (!await this.#cancelWrites(connection, attempts)) return false;

    reopenReadsBehindWrites(attempts);
    if (this.#isClosing) giveUpBlockingCommands(attempts);
    giveUpBeforeWrites(attempts);
    const sent = unsettled(attempts);
    const isConnected = await this.#send(connection, sent);
    giveUpBeforeWrites(attempts);
    // A login ends with its user. The next call logs in again, on a new connection.
    if (sent.some((attempt) => attempt.outcome?.kind === 'no auth')) this.#disconnect();
    return isConnected && !sent.some((attempt) => cannotServe(attempt.outcome));
  }

  /**
   * Finds out which of the writes without an outcome have run. Returns false if the next node has to be asked.
   * @type {(connection: Connection, attempts: Attempt[]) => Promise<boolean>}
   */
  async #cancelWrites(connection, attempts) {
    const pairs = beginCancellations(attempts);
    if (pairs.length === 0) return true;

    const cancellations = pairs.map((pair) => pair.cancellation);
    const isConnected = await this.#send(connection, cancellations);
    const serves = isConnected && cancellations.some((cancellation) => cancellation.settled);
    for (const { write, cancellation } of pairs) {
      // One dropped reply, or one shard that is down, must not hold up the other writes.
      cancellation.settled ||= serves;
      write.takeCancellation(cancellation);
    }
    return serves;
  }

  /** Sends requests, and records their outcomes. Returns whether the connection still works. */
  async #send(connection, attempts) {
    connection.send(attempts.map((attempt) => attempt.request));
    let why = null;
    for (const attempt of attempts) {
      try {
        if (why === null) attempt.answered(await connection.receive(attempt.request), connection.lastReplyBytes);
      } catch (error) {
        why = `${this.#addresses[this.#at]}: ${error.message}`;
        this.#disconnect();
      }
      if (why !== null) attempt.lost(why);
    }
    return why === null;
  }
}

const CALLS = ['ping', 'get', 'set', 'delete', 'exists', 'expire', 'persist', 'ttl', 'incr', 'mget', 'mset', 'count',
  'clear', 'batch', 'join', 'leave', 'members', 'transfer', 'status'];
for (const name of CALLS) {
  Client.prototype[name] = async function call(...args) { return this.call(request[name](...args)); };
}
