// Lets drivers.rs use the Node client. That file describes the arguments and the lines.

import { createInterface } from 'node:readline';
import { CacheError, Client, OutcomeUnknown, request } from '../../../tools/clients/node/raftcache.mjs';

const [mode, timeoutMs, ...addresses] = process.argv.slice(2);
const cache = new Client(addresses, { session: mode === 'session', timeoutMs: Number(timeoutMs) });

/** @type {(command: string) => import('../../../tools/clients/node/raftcache.mjs').Request} */
function requestFor(command) {
  if (command === 'clear') return request.clear(0);

  const [name, ...args] = command.split(',');
  if (name === 'pairs') return request.mset(args.map((key) => [key, '1']));
  if (name === 'batch') return request.batch(args.map((key) => request.set(key, '1')), [['absent', 0]]);
  return request.command([name, ...args]);
}

/** @type {(outcome: unknown) => string} */
function describe(outcome) {
  if (outcome instanceof OutcomeUnknown) return 'unknown';
  if (Array.isArray(outcome)) return `${outcome.length}`;
  return outcome instanceof CacheError ? 'failed' : `${outcome ?? 'nil'}`;
}

/** @type {(key: string) => Promise<unknown>} */
async function increment(key) {
  const [outcome] = await cache.pipeline([requestFor(`INCR,${key}`)]);
  return outcome;
}

/** @type {(line: string) => Promise<unknown[]>} */
async function execute(line) {
  const [verb, ...rest] = line.split(' ');
  if (verb === 'increment') return Promise.all(rest.map(increment));
  if (verb === 'pipeline') return cache.pipeline(rest.map(requestFor));
  return [await cache.close()];
}

for await (const line of createInterface({ input: process.stdin })) {
  console.log((await execute(line)).map(describe).join(' '));
}
cache.close();
