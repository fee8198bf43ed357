// Lets scenarios.rs use the Node client. That file describes the arguments and the lines.

import { createInterface } from 'node:readline';
import { CacheError, Client, OutcomeUnknown, request } from '../../../tools/clients/node/raftcache.mjs';

const [mode, timeoutMs, ...addresses] = process.argv.slice(2);
const cache = new Client(addresses, { session: mode === 'session', timeoutMs: Number(timeoutMs) });

async function increment(key) {
  const [outcome] = await cache.pipeline([request.command(['INCR', key])]);
  if (outcome instanceof OutcomeUnknown) return 'unknown';
  return outcome instanceof CacheError ? 'failed' : `${outcome}`;
}

for await (const line of createInterface({ input: process.stdin })) {
  console.log(...await Promise.all(line.split(' ').map(increment)));
}
cache.close();
