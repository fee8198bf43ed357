// Tests the client with the golden bytes, with fake nodes that fail, and with a running node.
//
//     node selftest.mjs                      # without a node
//     node selftest.mjs --live HOST:PORT     # also with a running node, to which it writes
//
// With CLOSED_NODE and CLOSED_NODE_CA, which tests/own_clients/other_languages.rs sets, it also tests logins and TLS.
//
// Every line of binary_golden.txt must have an entry here, and every entry a line, so neither
// can change without the other.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import dns from 'node:dns';
import { once } from 'node:events';
import fs from 'node:fs';
import net from 'node:net';
import { text as textOf } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, LIMITS, NO_DEADLINE, OutcomeUnknown, Refused, Unreachable, request as ask } from './raftcache.mjs';

const GOLDEN = new URL('../../../src/protocol/binary_golden.txt', import.meta.url);

const bothSet = ask.mset([['a', '1'], ['b', '2']]);
const everything = [
  ask.get('a'), ask.exists('a'), ask.ttl('a'), ask.count(), ask.set('a', '1'), ask.delete('a'),
  ask.expire('a', { ttlMs: 1 }), ask.persist('a'), ask.incr('a'), ask.clear(null),
];
const guards = [['a', 9], [{ name: 'b', db: 1 }, 0]];

const REQUESTS = {
  'classic-set | SET K_0=V_0, no ttl': ask.classicSet('K_0', 'V_0'),
  'classic-set | SET Foo=Bar for 2 seconds': ask.classicSet('Foo', 'Bar', 2),
  'classic-set | SET of an empty key to an empty value': ask.classicSet('', ''),
  'classic-get | GET K_0': ask.classicGet('K_0'),
  'classic-join | JOIN node2 at 127.0.0.1:1112': ask.classicJoin('node2', '127.0.0.1:1112'),
  'ping | PING': ask.ping(),
  'get | GET K_0, linearizable': ask.get('K_0'),
  'get | GET K_0 of database 15, stale': ask.get({ name: 'K_0', db: 15 }, { stale: true }),
  'set | SET K_0=V_0': ask.set('K_0', 'V_0'),
  'set | SET K_0 to nothing, keeping its deadline, if absent': ask.set('K_0', '', { keepTtl: true, nx: true }),
  'set | SET K_0=V for 1500 ms, if present': ask.set('K_0', 'V', { ttlMs: 1500, xx: true }),
  'set | SET K_0=V until 2^40 ms since 1970, if it holds U': ask.set('K_0', 'V', { atMs: 2 ** 40, ifValue: 'U' }),
  'set | SET K_0=V, if its version is 258': ask.set('K_0', 'V', { ifVersion: 258 }),
  'del | DEL K_0': ask.delete('K_0'),
  'exists | EXISTS K_0, linearizable': ask.exists('K_0'),
  'expire | EXPIRE K_0 in 1500 ms': ask.expire('K_0', { ttlMs: 1500 }),
  'persist | PERSIST K_0': ask.persist('K_0'),
  'ttl | TTL K_0, linearizable': ask.ttl('K_0'),
  'incrby | INCRBY K_0 -2': ask.incr('K_0', -2),
  'mget | MGET a b, linearizable': ask.mget(['a', 'b']),
  'mset | MSET a=1 b=2': bothSet,
  'count | COUNT of database 0, linearizable': ask.count(),
  'clear | CLEAR database 3': ask.clear(3),
  'clear | CLEAR all databases': ask.clear(null),
  'batch | BATCH if a has version 9 and b of database 1 is absent: SET a=1, GET b':
    ask.batch([ask.set('a', '1'), ask.get('b')], guards),
  'batch-all | BATCH: GET EXISTS TTL of a, COUNT, SET a=1, DEL EXPIRE (1 ms) PERSIST INCRBY (1) a, CLEAR all':
    ask.batch(everything),
  'session | SESSION': ask.openSession(),
  'stamped-set | STAMPED session 7 sequence 1: SET K_0=V_0': ask.stamped(7, 1, ask.set('K_0', 'V_0')),
  'stamped-mset | STAMPED session 7 sequence 1: MSET a=1 b=2': ask.stamped(7, 1, bothSet),
  'join | JOIN node2 at 127.0.0.1:1112': ask.join('node2', '127.0.0.1:1112'),
  'leave | LEAVE node2': ask.leave('node2'),
  'members | MEMBERS': ask.members(),
  'transfer | TRANSFER to node2': ask.transfer('node2'),
  'transfer | TRANSFER to anyone': ask.transfer(),
  'status | STATUS': ask.status(),
  'auth | AUTH as app with the password pw': ask.auth('app', 'pw'),
};

const set = (version) => ({ stored: true, version });
const item = (value, version) => ({ version, value: Buffer.from(value) });
const member = (name, node, n, voter, leader) =>
  ({ name, node, peerAddress: `h:400${n}`, clientAddress: `h:300${n}`, voter, leader });
const both = [member('n1', 1n, 1, true, true), member('n2', 2n ** 128n - 1n, 2, false, false)];
const noReason = new OutcomeUnknown('the classic reply gives no reason');
const notAnInteger = new Refused('not an integer', 'value is not an integer or out of range');

const REPLIES = {
  'classic-set | done': undefined,
  'classic-set | failed': noReason,
  'classic-get | V_0': Buffer.from('V_0'),
  'classic-get | no such key': null,
  'classic-get | failed': noReason,
  'classic-join | done': undefined,
  'classic-join | failed': noReason,
  'ping | done': undefined,
  'get | version 7, V_0': item('V_0', 7n),
  'get | no such key': null,
  'set | version 7': set(7n),
  'set | condition does not hold, version 6': { stored: false, version: 6n },
  'set | invalid expiry': new Refused('invalid expiry', 'invalid expire time'),
  'set | outcome unknown': new OutcomeUnknown('why'),
  'del | removed': true,
  'exists | absent': false,
  'expire | deadline set': true,
  'persist | had no deadline': false,
  'ttl | 1500 ms left': 1500n,
  'ttl | no deadline': NO_DEADLINE,
  'ttl | no such key': null,
  'incrby | -2': -2n,
  'incrby | not an integer': notAnInteger,
  'incrby | overflow': new Refused('overflow', 'increment or decrement would overflow'),
  'mget | version 7 1, no such key': [item('1', 7n), null],
  'mset | version 8, version 8': [set(8n), set(8n)],
  'count | 258 keys': 258n,
  'clear | done': undefined,
  'batch | version 8; version 7 2': [set(8n), item('2', 7n)],
  'batch | a guard does not hold': new Refused('guard failed', 'a guard does not hold'),
  'batch-all | version 7 1; 1; no deadline; 2; version 8; 1; 0; 0; not an integer; done':
    [item('1', 7n), true, NO_DEADLINE, 2n, set(8n), true, false, false, notAnInteger, undefined],
  'session | session 7': 7n,
  'stamped-set | version 7': set(7n),
  'stamped-mset | version 8, version 8': [set(8n), set(8n)],
  'join | done': undefined,
  'leave | refused': new Refused('refused', 'why'),
  'members | n1 (node 1, h:4001, h:3001, voter, leader), n2 (node 2^128-1, h:4002, h:3002)': both,
  'transfer | done': undefined,
  'auth | done': undefined,
  'auth | wrong password': new Refused('wrong password', 'why'),
  'set | no auth': new Refused('no auth', 'why'),
  'set | no permission': new Refused('no permission', 'why'),
  ['status | n1, node 1, cluster 2, leader, led by n1, term 3, last 14, durable 13, commit 12, applied 11, log 2^20, '
    + 'keys 10, memory 4096 of 2^30, hash 2^64-1, log time 1700000000000, offset -5, the two members, "disk is slow"']: {
    name: 'n1', node: 1n, cluster: 2n, role: 'leader', leader: 'n1', term: 3n, last: 14n, durable: 13n, commit: 12n,
    applied: 11n, logBytes: 2n ** 20n, keys: 10n, memoryBytes: 4096n, memoryLimitBytes: 2n ** 30n,
    stateHash: 2n ** 64n - 1n, logTimeMs: 1_700_000_000_000n, clockOffsetMs: -5n, members: both,
    warnings: ['disk is slow'],
  },
};
for (const kind of ['invalid', 'no leader', 'out of memory', 'disk full', 'busy', 'session expired', 'refused', 'not serving']) {
  REPLIES[`set | ${kind}`] = new Refused(kind, 'why');
}

function golden() {
  const found = { request: [], reply: [] };
  for (const line of fs.readFileSync(GOLDEN, 'utf8').split('\n')) {
    if (line === '' || line.startsWith('#')) continue;
    const [kind, name, hex, text] = line.split('|').map((column) => column.trim());
    const [bytes, says] = [Buffer.from(hex, 'hex'), `${name} | ${text}`];
    found[kind].push(says);
    if (kind === 'request') {
      assert.equal(REQUESTS[says]?.encode().toString('hex'), hex, line);
      continue;
    }
    const [, asked] = Object.entries(REQUESTS).find(([key]) => key.startsWith(`${name} | `));
    for (let length = 0; length < bytes.length; length += 1) {
      assert.equal(asked.decode(bytes.subarray(0, length)), null, `${length} bytes of ${line}`);
    }
    const decoded = asked.decode(Buffer.concat([bytes, Buffer.from('behind')]));
    assert.deepEqual(decoded, { outcome: REPLIES[says], length: bytes.length }, line);
  }
  assert.deepEqual(found.request, Object.keys(REQUESTS));
  assert.deepEqual(found.reply.sort(), Object.keys(REPLIES).sort());
  return `${found.request.length} requests, ${found.reply.length} replies`;
}

// A node that answers each request with the next reply. null closes the connection.
async function fake(...replies) {
  const seen = [];
  const sockets = [];
  const server = net.createServer((socket) => {
    sockets.push(socket);
    socket.on('data', (bytes) => {
      seen.push(bytes.toString('hex'));
      const reply = replies.shift();
      if (reply === null) socket.destroy();
      else if (reply !== undefined) socket.write(Buffer.from(reply, 'hex'));
    });
    socket.on('error', () => {});
  });
  await new Promise((resolve) => { server.listen(0, '127.0.0.1', resolve); });
  server.unref();
  return { address: `127.0.0.1:${server.address().port}`, seen, sockets, server };
}

// Returns an address on which no server listens.
async function deadAddress() {
  const { address, server } = await fake();
  await new Promise((resolve) => { server.close(resolve); });
  return address;
}

const STORED = '01080000000700000000000000';
const SESSION = '01080000000500000000000000';
const NO_LEADER = '0403000000776879';
const BUSY = '0803000000776879';
const [UNKNOWN, EXPIRED] = ['0503000000776879', '0a03000000776879'];

async function failover() {
  const use = async (nodes, options, run) => {
    const addresses = await Promise.all(nodes.map(async (node) => (await node).address ?? node));
    const cache = new Client(addresses, { timeoutMs: 2000, ...options });
    try {
      return await run(cache);
    } finally {
      cache.close();
    }
  };
  const write = (cache) => cache.set('a', '1');
  const session = { session: true };

  // A slow resolver and a dead first address only delay a connection.
  const [{ lookup }, { port }] = [dns, (await fake(STORED)).server.address()];
  await new Promise((resolve) => { const dead = net.createServer().listen(port, '127.0.0.2', () => dead.close(resolve)); });
  const found = ['127.0.0.2', '127.0.0.1'].map((address) => ({ address, family: 4 }));
  dns.lookup = (_host, _options, answer) => setTimeout(answer, 2100, null, found);
  assert.deepEqual(await use([`node.test:${port}`], {}, write), set(7n));
  dns.lookup = lookup;
  // A read whose reply is lost goes to the next address.
  assert.equal(await use([fake(null), fake('0300000000')], {}, (cache) => cache.get('a')), null);
  // A lost write may have taken effect, so it is not sent again.
  let other = await fake(STORED);
  await assert.rejects(use([fake(null), other], {}, write), OutcomeUnknown);
  assert.deepEqual(other.seen, []);
  // A refused login ends the call, and says nothing about an earlier attempt.
  const denying = [fake('0100000000', SESSION, null), fake('1203000000776879'), other];
  await assert.rejects(use(denying, { ...session, password: 'pw' }, write), OutcomeUnknown);
  assert.deepEqual(other.seen, []);
  await assert.rejects(use([fake(null)], { password: 'pw' }, write), /Unreachable.*the login failed/);
  // With a session it is sent again, with the same numbers.
  const lost = await fake(SESSION, null);
  other = await fake(STORED);
  assert.deepEqual(await use([lost, other], session, write), set(7n));
  assert.deepEqual(other.seen, lost.seen.slice(1));
  // If the session has expired, nothing was executed, and the write gets a new one.
  assert.deepEqual(await use([fake(SESSION, EXPIRED, SESSION, STORED)], session, write), set(7n));
  // An earlier attempt may have been executed, so the outcome stays unknown.
  await assert.rejects(use([fake(SESSION, null), fake(EXPIRED)], session, write), OutcomeUnknown);
  // Without a session the write is not sent, so it had no effect.
  await assert.rejects(use([fake(UNKNOWN)], session, write), Unreachable);
  // The first address is dead, so nothing was sent, and the next one is used.
  assert.deepEqual(await use([await deadAddress(), fake(STORED)], {}, write), set(7n));
  // The write was not applied. Without a session the client leaves the retry to its user.
  other = await fake(STORED);
  await assert.rejects(use([fake(NO_LEADER), other], {}, write), { name: 'Refused', kind: 'no leader' });
  assert.deepEqual(other.seen, []);
  await assert.rejects(use([await deadAddress(), await deadAddress()], {}, write), Unreachable);
  // A request that exceeds a limit is refused before it is sent.
  assert.throws(() => ask.get('k'.repeat((16 << 20) + 1)), { name: 'Refused', kind: 'invalid' });
  // A call is stamped once it turns out to write, and is never repeated if it does even more.
  const [greater, nil, call] = ['1400000000', '010100000000', (cache) => cache.runCall(['SPOP', 's'])];
  assert.equal(await use([fake(greater, SESSION, null), fake(nil)], { session: true }, call), null);
  await assert.rejects(use([fake(greater, SESSION, greater, null), fake(nil)], { session: true }, call), OutcomeUnknown);
  // A node that doesn't answer.
  await assert.rejects(use([fake()], { timeoutMs: 100 }, write), OutcomeUnknown);
  await assert.rejects(use([fake()], { timeoutMs: 100 }, (cache) => cache.get('a')), Unreachable);
}

/** A release has to name a key that the user may write, in the shard that has the replies. */
async function releases() {
  const key = { name: 'k', db: 3 };
  const call = (...words) => ask.command(words, { db: 3 });
  const release = ask.batch([ask.delete(key)], [[key, 2n ** 64n - 1n]]).fields.toString('hex');
  const large = `01d507000003d0070000${'00'.repeat(2000)}`;
  const oneStored = `011100000001000000${STORED}`;

  for (const [write, reply, isReleased] of [
    [call('LPOP', 'k', 9), large, true],
    [call('LMPOP', 1, 'k', 'LEFT'), large, true],
    [call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', 'k', '>'), large, true],
    [call('PUBLISH', 'k', 'v'), large, false],
    [ask.incr(key), STORED, true],
    [ask.mset([[key, 'v']]), oneStored, true],
    [ask.batch([ask.incr(key)]), oneStored, true],
    [ask.batch([ask.incr('other')], [[key, 1]]), oneStored, true],
    [ask.batch([call('LPOP', 'k', 9)]), `01de07000001000000${large}`, true],
    [ask.clear(3), '0100000000', false],
  ]) {
    const node = await fake(SESSION, ...Array(20).fill(reply), null);
    const cache = new Client([node.address], { session: true });
    for (let count = 0; count < 20; count += 1) await cache.call(write);

    const [connection] = node.sockets;
    await Promise.all([once(connection, 'close'), cache.close()]);
    assert.equal(node.seen.at(-1).endsWith(release), isReleased, `${write.fields}`);
  }

  // A call is under way when the client closes. The second one gets no reply before the client has reconnected.
  for (const isPrompt of [true, false]) {
    const node = await fake(SESSION, large, ...isPrompt ? [large, null] : [undefined, large]);
    const cache = new Client([node.address], { session: true });
    await cache.call(call('LPOP', 'k', 9));
    await Promise.all([cache.call(call('LPOP', 'k', 9)), cache.close()]);

    const open = node.sockets.filter((socket) => !socket.closed);
    await Promise.all(open.map((socket) => once(socket, 'close', { signal: AbortSignal.timeout(30_000) })));
    assert.equal(node.sockets.length, isPrompt ? 1 : 2);
    assert.equal(node.seen.at(-1).endsWith(release), isPrompt);
  }
}

/**
 * A batch with calls is repeated, stamped and cancelled according to what its commands do.
 * @type {() => Promise<void>}
 */
async function batchRetries() {
  const length = ask.command(['LLEN', 'k']);
  const push = ask.command(['LPUSH', 'k', 'v']);
  const unknown = ask.command(['OF.A.LATER.VERSION', 'k'], { effect: 0 });
  for (const { commands, isStamped, isRepeated } of [
    { commands: [length, push], isStamped: true, isRepeated: true },
    { commands: [ask.command(['LPUSH', 'k', 'v'], { effect: 0 })], isStamped: true, isRepeated: true },
    { commands: [ask.command(['BLPOP', 'k', 0], { effect: 2 })], isStamped: true, isRepeated: true },
    { commands: [unknown, push], isStamped: true, isRepeated: true },
    { commands: [length, ask.get('k')], isStamped: false, isRepeated: true },
    { commands: [length, unknown], isStamped: false, isRepeated: false },
    { commands: [ask.command(['EVAL', 'return 1', 0])], isStamped: false, isRepeated: false },
  ]) {
    const lost = await (isStamped ? fake(SESSION, null) : fake(null));
    const other = await fake(BUSY);
    const batch = ask.batch(commands);
    await new Client([lost.address, other.address], { session: true }).pipeline([batch]);
    assert.equal(lost.seen.at(-1) !== batch.encode().toString('hex'), isStamped, `${batch.fields}`);
    assert.deepEqual(other.seen, isRepeated ? lost.seen.slice(-1) : [], `${batch.fields}`);
  }

  // The cancellation has to reach the shard of the batch, and needs a command for each of its commands.
  const key = { name: 'k', db: 3 };
  const calls = [['ZUNION', 1, 'z'], ['BLMPOP', 0, 1, 'k', 'LEFT']].map((words) => ask.command(words, { db: 3 }));
  const lost = await fake(SESSION, null, null);
  const other = await fake(null);
  await new Client([lost.address, other.address], { session: true }).pipeline([ask.batch(calls), ask.incr('n')]);
  const cancellation = ask.batch([ask.delete(key), ask.delete(key)], [[key, 2n ** 64n - 1n]]);
  assert.ok(other.seen[0].includes(cancellation.fields.toString('hex')));

  const half = ask.command(['SADD', ...Array(LIMITS.words / 2).fill('k')]);
  assert.throws(() => ask.batch([half, half]), { kind: 'invalid' });
  assert.throws(() => ask.batch([ask.stamped(7, 1, push)]), TypeError);
}

/**
 * A node takes the batches of a client with a session, whatever their commands do.
 * @type {(address: string) => Promise<void>}
 */
async function batches(address) {
  const [job, jobs] = ['node:job', 'node:jobs'];
  const cache = new Client(address.split(','), { session: true });
  await cache.runCall(['DEL', job, jobs]);
  const enqueue = ask.batch([ask.command(['HSET', job, 'to', 'ada']), ask.command(['LPUSH', jobs, 1])]);
  const stamped = ask.stamped(await cache.call(ask.openSession()), 1, enqueue);
  assert.deepEqual(await cache.pipeline([stamped, stamped, enqueue]), [[1n, 1n], [1n, 1n], [0n, 2n]]);
  assert.deepEqual(await cache.batch([ask.command(['HGET', job, 'to']), ask.exists(jobs)]), [Buffer.from('ada'), true]);

  assert.deepEqual(await cache.batch([ask.command(['EVAL', 'return 7', 0])]), [7n]);
  const [failed, popped] = await cache.batch([ask.command(['LPOP', job]), ask.command(['BLPOP', jobs, 0])]);
  assert.match(failed.message, /^WRONGTYPE/);
  assert.deepEqual(popped.map(String), [jobs, '1']);
  await assert.rejects(cache.batch([ask.command(['NO.SUCH'])]), { kind: 'invalid' });
  await cache.close();
}

/**
 * Each blocking command has its timeout in its own place and unit.
 * @type {() => Promise<void>}
 */
async function waitTimes() {
  for (const [line, waitMs] of [
    ['BLPOP a b 2', 2000],
    ['brpop a 0.25', 250],
    ['BLMOVE a b LEFT LEFT 2', 2000],
    ['BRPOPLPUSH a b 2', 2000],
    ['BZPOPMIN a 2', 2000],
    ['BZPOPMAX a 2', 2000],
    ['BLMPOP 2 1 a LEFT COUNT 9', 2000],
    ['BZMPOP 2 1 a MIN', 2000],
    ['XREAD COUNT 9 block 250 STREAMS a $', 250],
    ['XREADGROUP GROUP streams block BLOCK 250 STREAMS a >', 250],
    ['XREADGROUP GROUP block 9 STREAMS a >', 0],
    ['XREAD STREAMS block 9', 0],
    ['BLPOP a 0', Infinity],
    ['XREAD BLOCK 0 STREAMS a $', Infinity],
    ['BLPOP a -1', 0],
    ['BLPOP a nan', 0],
    ['BLPOP a soon', 0],
    ['BLMPOP', 0],
    ['XREAD BLOCK', 0],
    ['LPOP a 9', 0],
  ]) {
    assert.equal(ask.command(line.split(' ')).waitMs, waitMs, line);
  }

  // A node that doesn't answer is still noticed once the wait is over.
  const silent = await fake();
  const cache = new Client([silent.address], { timeoutMs: 100 });
  await assert.rejects(cache.runCall(['BLPOP', 'a', 0.1]), /no reply in 200 ms/);

  // A read that has no limit is not repeated after `close`, or it would never end.
  const closing = new Client([silent.address, silent.address]);
  const read = closing.runCall(['XREAD', 'BLOCK', 0, 'STREAMS', 'a', '$']);
  closing.close();
  await assert.rejects(Promise.race([read, sleep(30_000)]), /the client was closed/);
}

/**
 * Each of these commands waits for longer than the client's timeout. None of them writes before its wait ends, so a
 * slow disk can't make the test fail.
 * @type {(address: string) => Promise<void>}
 */
async function blocking(address) {
  const stream = 'node:stream';
  const cache = new Client(address.split(','), { timeoutMs: 500 });
  const other = new Client(address.split(','));
  await other.delete(stream);
  const read = ask.command(['XREAD', 'BLOCK', 700, 'STREAMS', stream, 0]);
  assert.deepEqual(await cache.pipeline([ask.exists(stream), read, ask.exists(stream)]), [false, null, false]);

  // A client that gave up and repeated the read would have another id.
  const clientId = await cache.runCall(['CLIENT', 'ID']);
  const producer = sleep(700).then(() => other.runCall(['XADD', stream, '1-1', 'to', 'ada']));
  const [[name]] = await cache.runCall(['XREAD', 'BLOCK', 0, 'STREAMS', stream, 0]);
  assert.equal(`${name}`, stream);
  assert.equal(await cache.runCall(['CLIENT', 'ID']), clientId);
  await producer;
  await Promise.all([cache.close(), other.close()]);
}

/**
 * Returns the README's block of code with this name, for the node at this address.
 * @type {(name: string, address: string) => string}
 */
function example(name, address) {
  const readme = fs.readFileSync(new URL('README.md', import.meta.url), 'utf8');
  const [code] = readme.split(`\`\`\`js ${name}\n`)[1].split('```');
  const module = JSON.stringify(import.meta.resolve('./raftcache.mjs'));
  return code.replace("'raftcache'", module).replaceAll(/127\.0\.0\.1:300\d/g, address.split(',')[0]);
}

/** @type {(code: string) => string} */
const outputOf = (code) =>
  execFileSync(process.execPath, ['--input-type=module', '-e', code], { encoding: 'utf8', timeout: 60_000 });

/**
 * The README's lock has rising tokens and a single holder, who releases only its own lock.
 * @type {(address: string) => Promise<void>}
 */
async function readmeLock(address) {
  const code = example('lock', address);
  const cache = new Client(address.split(','));
  await cache.delete('report:lock');
  const token = () => BigInt(outputOf(code).split(' ').at(-1));
  const first = token();
  assert.ok(first > 0n && token() > first);
  assert.equal(await cache.exists('report:lock'), false);

  // Another client gets the lock during the work, as it would after an expiry.
  outputOf(code.replace(/console\.log.*/, "await cache.set('report:lock', 'other');"));
  assert.equal(outputOf(code), '');
  assert.equal(`${(await cache.get('report:lock')).value}`, 'other');
  await cache.delete('report:lock');
  await cache.close();
}

/**
 * The README's worker handles the jobs that a crash has left on its list, and then new jobs.
 * @type {(address: string) => Promise<void>}
 */
async function readmeQueue(address) {
  const [queue, taken, sent] = ['{mail}:queue', '{mail}:taken:worker-1', '{mail}:sent'];
  const cache = new Client(address.split(','));
  await cache.runCall(['DEL', queue, taken, sent]);
  await cache.runCall(['LPUSH', taken, '{mail}:job:deleted']);
  outputOf(example('producer', address));
  const abandoned = await cache.runCall(['LMOVE', queue, taken, 'RIGHT', 'LEFT']);

  const args = ['--input-type=module', '-e', example('worker', address)];
  const worker = spawn(process.execPath, args, { stdio: ['ignore', 'pipe', 'inherit'] });
  const output = textOf(worker.stdout);
  try {
    outputOf(example('producer', address));
    const deadline = Date.now() + 60_000;
    while (`${await cache.runCall(['GET', sent])}` !== '2') {
      assert.ok(worker.exitCode === null && Date.now() < deadline, "the jobs weren't handled");
      await sleep(20);
    }
  } finally {
    worker.kill();
  }
  assert.equal(await output, 'sending mail to ada@example.com\n'.repeat(2));
  assert.equal(await cache.runCall(['EXISTS', queue, taken, abandoned]), 0n);
  await cache.close();
}

/** A new client has yet to learn that these commands write, and must not repeat one behind a later call. */
async function order(address) {
  const jobs = 'node:jobs';
  const cache = new Client(address.split(','));
  const results = await Promise.all([
    cache.delete(jobs).then(() => null),
    cache.runCall(['RPUSH', jobs, 'a', 'b']),
    cache.runCall(['RPUSH', jobs, 'c']),
    cache.runCall(['LPOP', jobs]),
    cache.runCall(['EVAL', "return redis.call('LPOP', KEYS[1])", 1, jobs]),
    cache.runCall(['LLEN', jobs]),
    cache.delete(jobs),
  ]);
  assert.deepEqual(results, [null, 2n, 3n, Buffer.from('a'), Buffer.from('b'), 1n, true]);
  await cache.close();
}

async function live(address) {
  const [a, b, n] = ['node:a', 'node:b', 'node:n'];
  const cache = new Client(address.split(','), { session: true });
  await cache.ping();
  await Promise.all([a, b, n].map((key) => cache.delete(key)));
  assert.equal(await cache.get(a), null);
  const { version } = await cache.set(a, Buffer.from([0, 255]));
  assert.deepEqual(await cache.get(a), item([0, 255], version));
  assert.notEqual(await cache.get(a, { stale: true }), null);
  assert.equal(await cache.ttl(a), NO_DEADLINE);
  assert.ok((await cache.set(a, '1', { ttlMs: 60_000 })).stored);
  const left = await cache.ttl(a);
  assert.ok(left > 0n && left <= 60_000n, `${left} ms`);
  assert.deepEqual([await cache.persist(a), await cache.persist(a)], [true, false]);
  assert.deepEqual([await cache.expire(a, { ttlMs: 60_000 }), await cache.expire(b, { ttlMs: 1 })], [true, false]);
  assert.equal((await cache.set(a, '2', { nx: true })).stored, false);
  assert.equal((await cache.set(b, '2', { xx: true })).stored, false);
  // The key expires and stays absent.
  await cache.set(b, 'short', { ttlMs: 50 });
  await sleep(200);
  assert.deepEqual([await cache.exists(b), await cache.ttl(b)], [false, null]);
  assert.deepEqual([await cache.incr(n), await cache.incr(n, -3)], [1n, -2n]);
  await cache.set(b, 'no number');
  await assert.rejects(cache.incr(b), { kind: 'not an integer' });
  // Writes on the condition of a value or a version.
  assert.equal((await cache.set(a, '3', { ifValue: '2' })).stored, false);
  assert.equal((await cache.set(a, '3', { ifValue: '1' })).stored, true);
  const seen = await cache.get(a);
  assert.equal((await cache.set(a, '4', { ifVersion: seen.version })).stored, true);
  assert.equal((await cache.set(a, '5', { ifVersion: seen.version })).stored, false);
  const [x, y] = await cache.mset([[a, 'x'], [b, 'y']]);
  assert.deepEqual(await cache.mget([a, 'node:none', b]), [item('x', x.version), null, item('y', y.version)]);
  const guard = [[a, x.version]];
  const answers = await cache.batch([ask.set(a, 'z'), ask.incr(a), ask.get(b)], guard);
  assert.equal(answers[1].kind, 'not an integer');
  await assert.rejects(cache.batch([ask.delete(a)], guard), { kind: 'guard failed' });
  // Many requests at once, answered in order, sent in two ways.
  await cache.delete(n);
  const sums = await cache.pipeline(Array(1000).fill(ask.incr(n)));
  assert.deepEqual(sums, sums.map((_, i) => BigInt(i + 1)));
  assert.deepEqual(await Promise.all([cache.incr(n), cache.incr(n)]), [1001n, 1002n]);
  const big = Buffer.alloc(4 << 20, 'v');
  const values = await cache.pipeline([ask.set(a, big), ...Array(4).fill(ask.get(a)), ask.delete(a)]);
  assert.ok(values.slice(1, -1).every(({ value }) => value.equals(big)));
  // A write with a session number that is sent twice takes effect once.
  const session = await cache.call(ask.openSession());
  const add = ask.stamped(session, 1, ask.incr(n));
  assert.deepEqual(await cache.pipeline([add, add, ask.stamped(session, 2, ask.incr(n))]), [1003n, 1003n, 1004n]);
  await assert.rejects(cache.call(ask.stamped(2n ** 63n, 1, ask.incr(n))), { kind: 'session expired' });
  // The classic requests, with the opcodes 1 and 2.
  assert.deepEqual(await cache.pipeline([ask.classicSet(a, 'c', 60), ask.classicGet(a)]), [undefined, Buffer.from('c')]);
  // Any command.
  await cache.delete(b);
  assert.equal(await cache.runCall(['SADD', b, 7]), 1n);
  assert.deepEqual(await cache.runCall(['SMEMBERS', b]), [Buffer.from('7')]);
  assert.equal(await cache.runCall(['TYPE', b], { db: 1 }), 'none');
  assert.deepEqual(await cache.runCall(['INCREX', n, 'BYFLOAT', 0.5]), [1004.5, 0.5]);
  assert.deepEqual(await cache.runCall(['CONFIG', 'GET', 'databases']), [[Buffer.from('databases'), Buffer.from('16')]]);
  await assert.rejects(cache.runCall(['GET', b]), /WRONGTYPE/);
  // The cluster.
  const [members, status] = [await cache.members(), await cache.status()];
  assert.ok(members.some(({ name, voter }) => name === status.name && voter));
  assert.deepEqual(status.members, members);
  assert.ok(status.role !== undefined && status.commit <= status.last);
  await assert.rejects(cache.leave('missing'), { kind: 'refused' });
  await assert.rejects(cache.transfer('missing'), { kind: 'refused' });
  await assert.rejects(cache.join('ghost', await deadAddress()), { kind: 'refused' });
  assert.ok(await cache.count() >= 2n);
  await Promise.all([a, b, n].map((key) => cache.delete(key)));
  cache.close();
}

async function logins({ CLOSED_NODE: node, CLOSED_NODE_CA: ca, MISNAMED_NODE: misnamed }) {
  for (const tlsCa of [undefined, ca]) {
    const client = (user, password) => new Client([node], { session: true, user, password, tlsCa });
    await assert.rejects(client().get('app:a'), { kind: 'no auth' });
    await assert.rejects(client('app', 'wrong').set('app:a', '1'), { kind: 'wrong password' });
    await client(undefined, 'secret').ping();
    const [app, big] = [client('app', 'app-secret'), Buffer.alloc(4 << 20, 'v')];
    await app.set('app:a', big);
    assert.ok((await app.get('app:a')).value.equals(big));
    app.close();
    await app.set('app:a', '1');
    await assert.rejects(app.get('other'), { kind: 'no permission' });
    const reader = client('reader', 'reader-secret');
    assert.equal(await reader.runCall(['STRLEN', 'app:a']), 1n);
    const [denied, found] = await reader.pipeline([ask.set('app:a', '2'), ask.get('app:a')]);
    assert.deepEqual([denied.kind, `${found.value}`], ['no permission', '1']);
  }
  await assert.rejects(new Client([node], { tls: true }).ping(), /certificate/);
  await assert.rejects(new Client([misnamed], { tlsCa: ca }).ping(), /does not match/);
}

async function certificates({ DEMANDING_NODE: node, CERTIFICATES: folder }) {
  const tlsCa = `${folder}/ca.crt`;
  const client = (name) => new Client([node], {
    password: 'secret', tlsCa, tlsCert: `${folder}/${name}.crt`, tlsKey: `${folder}/${name}.key`,
  });
  await client('clients/app').set('a', '1');
  assert.equal(`${(await client('clients/app').get('a')).value}`, '1');
  await assert.rejects(client('stranger').ping(), /refuses the client certificate/);
  await assert.rejects(new Client([node], { tlsCa }).set('a', '2'), /demands a client certificate/);
}

/** A slip must not become another request. */
async function slips() {
  const cache = new Client([]);
  for (const slip of [
    () => cache.set('k', 'v', { NX: true }), () => cache.set('k', 'v', 'PX', 9, 'NX'), () => cache.set('k', 'v', 60),
    () => cache.set('k', 'v', { db: 3 }), () => cache.set('k', 'v', { nx: 'false' }), () => cache.set('k', ['x']),
    () => cache.set('k', new Uint16Array([300])), () => cache.set('k', 'v', { ttlMs: true }),
    () => cache.get('k', { db: 3 }), () => cache.get({ name: 'k', DB: 3 }), () => cache.get({ name: 'k', db: 1.5 }),
    () => cache.delete('a', 'b'), () => cache.delete('k', { db: 3 }), () => cache.expire('k', { ttlMs: '' }),
    () => cache.expire('k', { ttlMs: 9, nx: true }), () => cache.incr('k', 1, { db: 3 }), () => cache.mset(['ab']),
    () => cache.clear({ db: 3 }), () => cache.clear('session:*'), () => cache.clear(undefined), () => cache.clear(255),
    () => cache.runCall(['FLUSHDB'], 3), () => cache.runCall(['DEL', ['a']]), () => cache.pipeline([['GET', 'k']]),
    () => new Client('host:1'), () => new Client([], { db: 3 }), () => cache.expire('k', { ttlMs: false }),
    () => new Client([], { tlsKey: 'k' }),
  ]) {
    await assert.rejects(async () => slip(), { name: /TypeError|RangeError/ }, `${slip}`);
  }

  for (const [loose, exact] of [
    [['k'].map(ask.get)[0], ask.get('k')], [ask.clear('3'), ask.clear(3)], [ask.clear(), ask.clear(null)],
    [ask.set('k', 'v', { ttlMs: '9', nx: 1, xx: null }), ask.set('k', 'v', { ttlMs: 9n, nx: true })],
    [ask.set({ name: 'k', db: null }, Buffer.from('v').toJSON(), false), ask.set('k', 'v')],
    [ask.set('k', new Uint8Array([118]).buffer, undefined), ask.set('k', 'v')],
  ]) {
    assert.deepEqual(loose.encode(), exact.encode());
  }
}

console.log('golden bytes:', golden());
await slips();
await failover();
await releases();
await batchRetries();
await waitTimes();
console.log('failing over: ok');
if (process.argv[2] === '--live') {
  await live(process.argv[3]);
  await order(process.argv[3]);
  await batches(process.argv[3]);
  await blocking(process.argv[3]);
  await readmeLock(process.argv[3]);
  await readmeQueue(process.argv[3]);
  console.log('live: ok at', process.argv[3]);
}
if (process.env.LOSING_PROXY) {
  const losing = new Client([process.env.LOSING_PROXY, process.argv[3]], { session: true });
  await assert.rejects(losing.runCall(['EVAL', process.env.COUNTING_SCRIPT, 0]), OutcomeUnknown);
}
if (process.env.CLOSED_NODE) {
  await logins(process.env);
  console.log('logins: ok');
}
if (process.env.DEMANDING_NODE) {
  await certificates(process.env);
  console.log('certificates: ok');
}
// The fake nodes still listen, so the process would not end by itself.
process.exit(0);
